"""A common beat for loops that look again and again, so that they wake the process together.

After a sleep the processor's caches are cold: waking up costs several times as much as a look that finds nothing.
"""

from __future__ import annotations

import trio

IDLE_INTERVAL_S = 10.0  # the period of a look whose last round found nothing to watch closely


def due(period_s: float) -> float:
    """The next multiple of the period on trio's clock; the one after it where that is less than a tenth away."""
    now = trio.current_time()
    return ((now + period_s / 10) // period_s + 1) * period_s if period_s > 0 else now


def until_idle_beat_s() -> float:
    """Seconds until the next beat of IDLE_INTERVAL_S."""
    return due(IDLE_INTERVAL_S) - trio.current_time()


async def sleep(period_s: float) -> None:
    """Until `due`."""
    await trio.sleep_until(due(period_s))
