"""Aligns polling loops to common "ticks" (multiples of their period), so that they wake the process together.

After a sleep the processor's caches are cold: waking up costs several times as much as a poll that finds nothing.
"""

from __future__ import annotations

import trio

IDLE_INTERVAL_S = 10.0  # the period for a loop that currently has no reason to poll more often


def next_tick(period_s: float) -> float:
    """Returns the next multiple of the period on trio's clock that is more than a tenth of a period away."""
    now = trio.current_time()
    return ((now + period_s / 10) // period_s + 1) * period_s if period_s > 0 else now


def until_idle_tick_s() -> float:
    """Returns the seconds until the next tick of IDLE_INTERVAL_S."""
    return next_tick(IDLE_INTERVAL_S) - trio.current_time()


async def sleep(period_s: float) -> None:
    """Sleeps until the next tick of the period."""
    await trio.sleep_until(next_tick(period_s))
