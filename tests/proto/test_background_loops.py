"""A loop that fails is started again, and is known while it keeps failing."""

from __future__ import annotations

import itertools

import pytest
import trio
import trio.testing

from proto.process.background_loops import BACK_OFF_S_MAX, STEADY_S, failing_loops, keep_running


def run(main) -> None:
    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


def test_a_loop_that_keeps_failing_backs_off_is_known_and_recovers(caplog: pytest.LogCaptureFixture) -> None:
    starts_s: list[float] = []
    broken = True

    async def loop() -> None:
        starts_s.append(trio.current_time())
        async with trio.open_nursery():
            if broken:
                raise ValueError("password=geheim")
        await trio.sleep_forever()

    async def main() -> None:
        nonlocal broken
        async with trio.open_nursery() as nursery:
            nursery.start_soon(keep_running, "backups", loop)
            await trio.sleep(600)
            ((name, seconds, words),) = failing_loops()
            assert (name, seconds) == ("backups", 600)
            assert words.startswith("ValueError in test_background_loops.py, line ") and "geheim" not in words
            broken = False
            await trio.sleep(BACK_OFF_S_MAX + STEADY_S)
            assert not failing_loops()
            nursery.cancel_scope.cancel()

    run(main)
    pauses_s = [round(after - before, 1) for before, after in itertools.pairwise(starts_s)]
    assert pauses_s[:3] == [0.1, 0.2, 0.4] and max(pauses_s) == BACK_OFF_S_MAX
    assert len(caplog.records) == 1


def test_rare_errors_are_each_logged_and_are_no_finding(caplog: pytest.LogCaptureFixture) -> None:
    async def loop() -> None:
        assert not failing_loops()
        await trio.sleep(STEADY_S + 1)
        raise OSError

    async def main() -> None:
        with trio.move_on_after(3.5 * STEADY_S):
            await keep_running("devices", loop)

    run(main)
    assert [record.exc_info[1].exceptions[0].__class__ for record in caplog.records] == [OSError] * 3


def test_a_loop_that_returns_is_over() -> None:
    errors = [KeyError(), KeyError()]

    async def loop() -> None:
        if errors:
            raise errors.pop()

    async def main() -> None:
        await keep_running("events", loop)
        assert not errors and not failing_loops() and trio.current_time() < STEADY_S

    run(main)
