"""Resets stored timestamps that lie in the future, when a Raft term starts and when the wall clock jumps back."""

from __future__ import annotations

import math

from daemon.leader.clock_jumps.plan import SKEW_MS_MAX, plan_correction
from daemon.leader.writer import Writer
from daemon.state.draft import preview
from proto.process import clock


class ClockJumpController:
    def __init__(self, writer: Writer) -> None:
        self._writer = writer
        self._max_offset_s = math.inf  # wall clock minus monotonic clock; infinity forces a check in the first round

    async def work(self) -> float | None:
        """Runs one round. Returns 0 to run again at once, or None for the default interval."""
        offset_s = clock.unix_s() - clock.monotonic_s()
        if offset_s > self._max_offset_s - SKEW_MS_MAX / 1000:
            self._max_offset_s = max(offset_s, self._max_offset_s)
            return None
        if preview(plan_correction, self._writer.store, clock.unix_ms()):  # a dry run: is anything left to correct?
            await self._writer.commit(plan_correction)
            return 0.0
        self._max_offset_s = offset_s
        return None
