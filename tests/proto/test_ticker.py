"""Loops on the shared ticker."""

import pytest
import trio
from trio.testing import MockClock

from proto.process import ticker


@pytest.mark.parametrize(
    ("now", "period_s", "due"), [(0, 1, 1), (0.4, 1, 1), (0.95, 1, 2), (3.1, 2, 4), (2 / 3, 1 / 3, 1), (5.5, 0, 5.5)]
)
def test_a_sleep_ends_at_a_multiple_of_its_period(now: float, period_s: float, due: float) -> None:
    async def main() -> float:
        await trio.sleep(now)
        await ticker.sleep(period_s)
        return trio.current_time()

    assert trio.run(main, clock=MockClock(autojump_threshold=0)) == pytest.approx(due)
