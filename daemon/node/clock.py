"""Provides a clock that advances only while this process runs, for timing out unresponsive hosts."""

from __future__ import annotations

import logging
from collections.abc import Callable

import trio

from proto.process import clock, ticker

logger = logging.getLogger(__name__)

TICK_S = 1.0
GAP_TICKS_MAX = 1.2  # a longer gap between two readings means that this process was stalled
SLEPT_TICKS = 0.5  # such a gap advances the clock by only this many ticks
LATE_S_MIN = 0.25  # a tick is late if it is delayed by at least this much
LATE_TICKS_MIN = 2  # after this many late ticks in a row, the process is behind
PUNCTUAL_TICKS_MIN = 2  # after this many punctual ticks in a row, it has caught up


class ProcessClock:
    """Counts seconds from an arbitrary start, leaving out the time in which this process is stalled.

    A leader that gets no CPU receives no heartbeats. If that time counted towards the hosts' timeouts, it would declare
    all hosts down at once and replace their tasks. The same is true of a process that runs but is `behind` with its
    work: the clock then pauses, for at most `pause_left_s` seconds. Each second in which the process is not behind adds
    one second to that allowance, up to `pause_s_max`.
    """

    def __init__(
        self, read: Callable[[], float] = clock.monotonic_s, tick_s: float = TICK_S, pause_s_max: float = 0.0
    ) -> None:
        """`tick_s` must be at most a third of the shortest timeout that this clock measures."""
        self.behind = False
        self.pause_left_s = self._pause_s_max = pause_s_max
        self._read = read
        self._tick_s = tick_s
        self._last_reading_s = self._elapsed_s = read()
        self._contrary_ticks = 0  # consecutive ticks that contradict `behind`

    def now(self) -> float:
        """Returns the time. Each reading also counts as proof that this process is running."""
        before_s = self._last_reading_s
        self._last_reading_s = self._read()
        gap_s = self._last_reading_s - before_s
        if not self.behind or not self.pause_left_s:
            self._elapsed_s += gap_s if gap_s <= GAP_TICKS_MAX * self._tick_s else SLEPT_TICKS * self._tick_s
        self.pause_left_s = min(max(self.pause_left_s + (-gap_s if self.behind else gap_s), 0), self._pause_s_max)
        return self._elapsed_s

    def tick(self, late_s: float, *, has_backlog: bool = False) -> None:
        """Records that a timer fired `late_s` seconds late.

        `has_backlog` says that requests are piling up, which counts like a late tick: it can happen while timers are
        punctual.
        """
        self.now()
        self._contrary_ticks = self._contrary_ticks + 1 if (has_backlog or late_s >= LATE_S_MIN) != self.behind else 0
        if self._contrary_ticks >= (PUNCTUAL_TICKS_MIN if self.behind else LATE_TICKS_MIN):
            self.behind = not self.behind
            self._contrary_ticks = 0
            logger.warning("this leader is behind with its work" if self.behind else "this leader has caught up")

    async def run(self, has_backlog: Callable[[], bool] = bool) -> None:
        """Ticks until cancelled."""
        while True:
            due_s = ticker.next_tick(self._tick_s)
            await trio.sleep_until(due_s)
            self.tick(trio.current_time() - due_s, has_backlog=has_backlog())
