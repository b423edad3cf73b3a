"""Keeps servers that listen only on IPv6 within reach of nginx, which otherwise gets only IPv4 addresses.

The server's host reports it, and its names then have both addresses for nginx too. Since nginx resolves names only when
it reads its configuration, its host reloads it if it started before that.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import AsyncIterator, Callable
from dataclasses import replace

import trio

from daemon.agent.tasks.runner import Readiness
from net.errors import NetworkError
from net.network import Network
from net.tasks.sockets import TaskSockets
from proto.objects_pb2 import Task
from proto.process import ticker
from proto.process.backoff import Backoff
from runtime.errors import RuntimeFailure
from runtime.runtime import Runtime

logger = logging.getLogger(__name__)

POLL_S_MIN = 0.25
RELOAD = ("nginx", "-s", "reload")
RELOAD_MS_MAX = 10_000
RELOAD_TRIES_MAX = 8  # it fails until nginx has written its process id

Report = Callable[[Readiness], None]


class Ipv6Servers:
    def __init__(self, network: Network, runtime: Runtime) -> None:
        self._network = network
        self._runtime = runtime
        self._known: dict[str, set[str]] = {}  # id of an nginx task -> services whose IPv6 addresses it has got

    def note_starting(self, task: Task) -> None:
        if task.runs_nginx:
            self._known[task.meta.id] = self._around(task)

    def forget(self, task_id: str) -> None:
        self._known.pop(task_id, None)

    @contextlib.asynccontextmanager
    async def watching(self, task: Task, pid: int, known: Readiness, report: Report) -> AsyncIterator[Report]:
        """Yields a `report` that adds whether the task is such a server."""
        families = _Families(known, report)
        async with trio.open_nursery() as nursery:
            if task.spec.networks:
                nursery.start_soon(families.follow, self._network, task, pid)
            if task.runs_nginx:
                nursery.start_soon(self._reload_for_new_servers, task)
            yield families.report
            nursery.cancel_scope.cancel()

    def _around(self, task: Task) -> set[str]:
        return self._network.ipv6_only_services(task.networks) - {task.service_id}

    async def _reload_for_new_servers(self, task: Task) -> None:
        while True:
            changed = self._network.names_changed.next
            servers = self._around(task)
            if servers - self._known.get(task.meta.id, set()):
                await self._reload(task)
            self._known[task.meta.id] = servers
            await changed.wait()

    async def _reload(self, task: Task) -> None:
        backoff = Backoff(POLL_S_MIN, ticker.IDLE_INTERVAL_S)
        for _ in range(RELOAD_TRIES_MAX):
            try:
                code, output = await self._runtime.run_check(task.meta.id, RELOAD, RELOAD_MS_MAX)
                if code == 0:
                    logger.info("task %s: nginx was reloaded for a server that listens only on IPv6", task.meta.name)
                    return
                problem = output.decode(errors="replace")
            except RuntimeFailure as error:
                problem = str(error)
            await trio.sleep(backoff.next())
        logger.warning(
            "task %s: nginx cannot be reloaded (%r); restart it if it needs a server that listens only on IPv6",
            task.meta.name,
            problem,
        )


class _Families:
    """Adds `ipv6_only` to a task's readiness. While nothing listens, the last value holds, or the predecessor's."""

    def __init__(self, known: Readiness, report: Report) -> None:
        self._last = known
        self._report = report
        self._sockets: TaskSockets | None = None

    def report(self, now: Readiness) -> None:
        self._last = replace(now, ipv6_only=self._poll() if now.ready else self._last.ipv6_only)
        self._report(self._last)

    async def follow(self, network: Network, task: Task, pid: int) -> None:
        """Polls the task's sockets, from when it first shares a network with nginx."""
        while not network.has_nginx(task.networks):
            await network.nginx_arrived.next.wait()
        backoff = Backoff(POLL_S_MIN, ticker.IDLE_INTERVAL_S)
        with contextlib.suppress(NetworkError), await network.inside.sockets(pid) as self._sockets:
            while True:
                if (ipv6_only := self._poll()) != self._last.ipv6_only:
                    self._last = replace(self._last, ipv6_only=ipv6_only)
                    self._report(self._last)
                await ticker.sleep(backoff.delay)
                backoff.increase()

    def _poll(self) -> bool:
        with contextlib.suppress(NetworkError, OSError):
            if self._sockets is not None and (ports := self._sockets.takes_ipv4()):
                return not all(ports.values())
        return self._last.ipv6_only
