"""Notices when the wall clock jumps forward, so that planners can start running timers again.

It is asked as each plan begins. A correction of the stored times, as after a jump back, would come too late: the first
plan after the jump would find every timer expired.
"""

from __future__ import annotations

from daemon.leader.clock_jumps.plan import SKEW_MS_MAX
from proto.process import clock


class ForwardJumps:
    def __init__(self) -> None:
        self._offset_s = _offset_s()
        self._last_unix_ms = 0

    def last_unix_ms(self) -> int:
        """Returns when the last jump was noticed, or 0 if there was none, or the clock has gone back since."""
        before_s, self._offset_s = self._offset_s, _offset_s()
        if abs(self._offset_s - before_s) > SKEW_MS_MAX / 1000:
            self._last_unix_ms = clock.unix_ms() if self._offset_s > before_s else 0
        return self._last_unix_ms


def _offset_s() -> float:
    return clock.unix_s() - clock.monotonic_s()
