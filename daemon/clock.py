"""Time that passes only while this process gets to run, for judging the silence of others."""

from __future__ import annotations

from collections.abc import Callable

from proto.process import beat, clock

TICK_S = 1.0
GAP_TICKS_MAX = 1.2  # between two readings; if it is longer, this process has slept
SLEPT_TICKS = 0.5  # what such a gap counts for


class WakingTime:
    """Seconds, from no particular start. Without a processor for some seconds a leader hears nobody; counted as
    theirs, that silence would take down every host at once, and their tasks with them."""

    def __init__(self, read: Callable[[], float] = clock.monotonic_s, tick_s: float = TICK_S) -> None:
        """`tick_s` is at most a third of the shortest silence that is judged."""
        self._read = read
        self._tick_s = tick_s
        self._read_s = self._passed_s = read()

    def now(self) -> float:
        """Each reading shows that this process runs."""
        before_s, self._read_s = self._read_s, self._read()
        gap_s = self._read_s - before_s
        self._passed_s += gap_s if gap_s <= GAP_TICKS_MAX * self._tick_s else SLEPT_TICKS * self._tick_s
        return self._passed_s

    async def run(self) -> None:
        """Reads it until cancelled."""
        while True:
            self.now()
            await beat.sleep(self._tick_s)
