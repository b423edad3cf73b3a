"""Implements the control API's method that lists the current problems."""

from __future__ import annotations

from daemon.access.call import Call
from daemon.monitoring.health.listing import list_problems
from daemon.monitoring.health.tracker import HealthTrackers
from proto.alerts_pb2 import ListProblemsReply, ListProblemsRequest


class ControlProblems:
    """Runs on any voter that is up to date."""

    def __init__(self, trackers: HealthTrackers) -> None:
        self._trackers = trackers

    async def list_problems(self, request: ListProblemsRequest, call: Call) -> ListProblemsReply:
        store = await call.current_store()
        health = await self._trackers.current()
        return list_problems(store, health, request.target)
