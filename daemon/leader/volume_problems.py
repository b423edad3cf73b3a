"""Stores each volume's current problems in the volume's record. Events are derived from changes to them."""

from __future__ import annotations

import importlib
import math
from collections.abc import Callable

import trio

from daemon.leader.writer import Writer
from daemon.state.draft import Draft
from proto.objects_pb2 import Volume
from proto.process.fault_boundary import NO_BOUNDARY, RoundFaultBoundary

SETTLE_S = 10.0  # how long a transient problem must last
EXAMINE_INTERVAL_S = 2.0  # the least time between takeover checks, however often volumes change


class VolumeProblems:
    """Tracks volume problems for one term. A problem that an earlier leader stored counts as lasting."""

    def __init__(self, writer: Writer, clock: Callable[[], float], boundary: RoundFaultBoundary = NO_BOUNDARY) -> None:
        self.boundary = boundary
        self._writer = writer
        self._clock = clock
        self._seen_since_s: dict[tuple[str, str], float] = {}  # by volume id and kind
        self._takeovers: dict[str, str] = {}  # by volume id: why no copy could take over, or ""
        self._examined_s = -math.inf

    async def work(self) -> None:
        """Checks the volumes that may have a problem once."""
        if len(self._writer.store.table(Volume)):
            # It needs NumPy, which is slow to load.
            await trio.to_thread.run_sync(
                importlib.import_module, "daemon.leader.orchestration.placement.volume_problems"
            )
            await self._writer.commit(self.plan)

    def plan(self, draft: Draft) -> None:
        """Updates the volumes on which a problem began, changed or ended."""
        from daemon.leader.orchestration.placement.volume_problems import TRANSIENT_KINDS, VolumeContext, problems_of

        context = VolumeContext(draft.store, draft.now_unix_ms, self._takeovers)
        now_s = self._clock()
        if now_s - self._examined_s >= EXAMINE_INTERVAL_S:
            self._examined_s = now_s
            context.examine_takeovers(self.boundary)
        seen_since_s = {}
        for volume in context.suspects():
            if (problems := self.boundary.run(volume.meta.id, problems_of, volume, context)) is None:
                continue
            stored_kinds = {problem.kind for problem in volume.problems}
            lasting_problems = []
            for problem in problems:
                key = volume.meta.id, problem.kind
                seen_since_s[key] = self._seen_since_s.get(key, now_s)
                if (
                    problem.kind in stored_kinds
                    or problem.kind not in TRANSIENT_KINDS
                    or now_s - seen_since_s[key] >= SETTLE_S
                ):
                    lasting_problems.append(problem)
            if lasting_problems != [*volume.problems] and not draft.full:
                updated_volume = draft.edit(volume)
                updated_volume.ClearField("problems")
                updated_volume.problems.extend(lasting_problems)
        self._seen_since_s = seen_since_s
