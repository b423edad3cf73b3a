"""Tracks, by the client's clock, whether new tasks have stayed ready long enough to end a deploy. Pure.

A task has settled once it has been ready for that long.
"""

from __future__ import annotations

from collections.abc import Container

from proto import control_pb2, objects_pb2
from proto.rules.deploy_outcome import settle_s

STABLE_S = 60.0  # a task that restarted during the wait is shown as unstable this long, unless the deploy ends first


class SettleTimer:
    """Tracks how long the tasks of `services` have been ready. `settle_s` overrides the time that they need."""

    def __init__(self, services: Container[str], settle_s: float | None = None) -> None:
        self._services = services
        self._settle_s = settle_s
        self._ready_since_s: dict[str, float] = {}  # by task id
        self._began_s: float | None = None
        self._stable_at_s: dict[str, float] = {}  # by service

    def settled_at_s(self, reply: control_pb2.ListTasksReply, now_s: float) -> float:
        """Returns when all ready tasks will have been ready long enough. Call it for every listing."""
        ready_tasks = [
            task
            for task in reply.tasks
            if task.service in self._services
            and task.status.ready
            and task.desired != objects_pb2.DESIRED_STATE_STOPPED
        ]
        self._ready_since_s = {task.meta.id: self._ready_since_s.get(task.meta.id, now_s) for task in ready_tasks}
        self._began_s = now_s if self._began_s is None else self._began_s
        self._stable_at_s = {}
        for task in ready_tasks:
            since_s = self._ready_since_s[task.meta.id]
            needed_s = STABLE_S if task.attempt and since_s > self._began_s else self._needed_s(task)
            self._stable_at_s[task.service] = max(self._stable_at_s.get(task.service, since_s), since_s + needed_s)
        return max((self._ready_since_s[task.meta.id] + self._needed_s(task) for task in ready_tasks), default=now_s)

    def unstable(self, now_s: float) -> set[str]:
        """Returns the services in the latest listing whose tasks have not been ready long enough."""
        return {name for name, at_s in self._stable_at_s.items() if at_s > now_s}

    def _needed_s(self, task: objects_pb2.Task) -> float:
        return settle_s(task, task.spec) if self._settle_s is None else self._settle_s
