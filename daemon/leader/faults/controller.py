"""Collects the faults of the leader's planners and of those on the hosts, and keeps them in the store.

A fault is an error that a planner raised for one object. A fault boundary catches and records such errors, so that the
other objects are still planned.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator

import trio

from daemon.leader.faults.plan import Reported, describe_faults, plan_faults
from daemon.leader.sessions import Sessions
from daemon.leader.writer import Writer
from proto.faults_pb2 import PlannerFault, ReportedFault
from proto.process.fault_boundary import FaultBoundary
from proto.rules.levels import ISOLATION_LEVEL
from raft.cluster_level import feature_level_of
from raft.store import Store

SETTLE_S = 15.0  # the time that hosts and planners get to report again after an election


class FaultController:
    """Keeps the stored faults equal to the reported ones, for one term."""

    def __init__(self, writer: Writer, sessions: Sessions, boundaries: Collection[FaultBoundary]) -> None:
        self._writer = writer
        self._sessions = sessions
        self._boundaries = boundaries
        self._settled_at_s = trio.current_time() + SETTLE_S

    def current(self, store: Store) -> dict[str, PlannerFault]:
        """Returns the faults as they are reported now, which may be newer than the stored ones."""
        return describe_faults(store, self._reported_faults())

    async def work(self) -> None:
        store = self._writer.store
        complete = trio.current_time() >= self._settled_at_s
        has_faults = any(self._reported_faults()) or len(store.table(PlannerFault))
        if has_faults and feature_level_of(store) >= ISOLATION_LEVEL:
            await self._writer.commit(lambda draft: plan_faults(draft, self.current(draft.store), complete=complete))

    def _reported_faults(self) -> Iterator[Reported]:
        for boundary in (*self._boundaries, *self._sessions.boundaries):
            for subject_id, error in boundary.faults.items():
                yield "", ReportedFault(subject_id=subject_id, planner=boundary.planner, error=error)
        for node_id, faults in sorted(self._sessions.faults.items()):
            yield from ((node_id, fault) for fault in faults)
