"""Corrects stored times at the start of a term, and whenever the leader's clock goes back."""

from __future__ import annotations

import math

from daemon.leader.clock_jumps.plan import SKEW_MS_MAX, plan_correction
from daemon.leader.writer import Writer
from daemon.state.draft import preview
from proto.process import clock


class ClockJumpController:
    def __init__(self, writer: Writer) -> None:
        self._writer = writer
        self._offset_s = math.inf  # wall clock minus monotonic clock: the largest since the last correction

    async def work(self) -> float | None:
        offset_s = clock.unix_s() - clock.monotonic_s()
        if offset_s > self._offset_s - SKEW_MS_MAX / 1000:
            self._offset_s = max(offset_s, self._offset_s)
            return None
        if preview(plan_correction, self._writer.store, clock.unix_ms()):
            await self._writer.commit(plan_correction)
            return 0.0
        self._offset_s = offset_s
        return None
