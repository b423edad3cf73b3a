"""Delays double up to their limit."""

from proto.process.backoff import Backoff, delay_after


def test_a_loop_and_a_count_of_failures_give_the_same_delays() -> None:
    backoff = Backoff(2, 10)
    assert (
        [backoff.next() for _ in range(5)] == [delay_after(count, 2, 10) for count in range(1, 6)] == [2, 4, 8, 10, 10]
    )
    backoff.record(succeeded=True)
    assert backoff.delay == delay_after(0, 2, 10) == 2
    assert delay_after(10**9, 0.5, 60.0) == 60
