"""Keeps a task from being ready while its volume waits for a dump, so that no client meets an empty database."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import replace

import trio

from daemon.agent.task_runner import Readiness
from daemon.host.view import HostView
from daemon.state.volumes import uses
from proto.objects_pb2 import Task

LOOK_S = 0.25
WAITING = "running; waits until its backup is loaded"

Report = Callable[[Readiness], None]


class DumpGate:
    """`held`: ids of the tasks that would be ready."""

    def __init__(self, view: HostView) -> None:
        self.held: set[str] = set()
        self._view = view

    def _is_closed(self, task: Task) -> bool:
        return any(each.backup_status.loading and uses(task, each) for each in self._view.volumes)

    async def watch(self, task: Task, watch: Callable[[Report], Awaitable[None]], report: Report) -> None:
        """Runs `watch`, and passes on what it reports."""
        if not task.spec.container.mounts or not self._is_closed(task):
            await watch(report)
            return
        closed, last = True, Readiness(False)

        def gated(now: Readiness) -> None:
            nonlocal last
            last = now
            (self.held.add if closed and now.ready else self.held.discard)(task.meta.id)
            report(replace(now, ready=False, message=WAITING) if closed and now.ready else now)

        async def open_later() -> None:
            nonlocal closed
            while self._is_closed(task):  # noqa: ASYNC110 only during a restore
                await trio.sleep(LOOK_S)
            closed = False
            gated(last)

        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(open_later)
                await watch(gated)
                nursery.cancel_scope.cancel()
        finally:
            self.held.discard(task.meta.id)
