"""Keeps IPv6-only servers reachable, although clients try IPv4 first and nginx is given only IPv4 addresses.

A server's host reports that the server listens only on IPv6 (listeners.py). Its clients then try IPv6 first, and DNS
gives nginx both of its addresses. Since nginx resolves names only when it reads its configuration, it is reloaded if it
started before that.
"""

from __future__ import annotations

import logging

import trio

from net.errors import NetworkError
from net.network import Network
from proto.objects_pb2 import Task
from proto.process import ticker
from proto.process.backoff import Backoff
from runtime.errors import RuntimeFailure
from runtime.runtime import Runtime

logger = logging.getLogger(__name__)

POLL_S_MIN = 0.25
RELOAD = ("nginx", "-s", "reload")
RELOAD_MS_MAX = 10_000
RELOAD_TRIES_MAX = 8  # a reload fails until nginx has written its process id


class Ipv6Servers:
    def __init__(self, network: Network, runtime: Runtime) -> None:
        self._network = network
        self._runtime = runtime
        # id of an nginx task -> services whose IPv6 addresses it has got
        self._resolved_services: dict[str, set[str]] = {}

    async def prepare(self, task: Task) -> None:
        """Adapts a task that is about to start to the IPv6-only servers that exist now."""
        await self._prefer_ipv6_if_needed(task)
        if task.runs_nginx:
            self._resolved_services[task.meta.id] = self._ipv6_only_peers(task)

    def forget(self, task_id: str) -> None:
        self._resolved_services.pop(task_id, None)

    async def follow(self, task: Task) -> None:
        """Adapts a running task to IPv6-only servers as they appear."""
        # `repair_count` when IPv6 was last preferred; a repair of task interfaces undoes that preference
        preferred_at: int | None = None
        while True:
            changed = self._network.ipv6_needs_changed.next
            repair_count = self._network.repair_count
            if preferred_at != repair_count and await self._prefer_ipv6_if_needed(task):
                preferred_at = repair_count
            if task.runs_nginx:
                servers = self._ipv6_only_peers(task)
                if servers - self._resolved_services.get(task.meta.id, set()):
                    await self._reload(task)
                self._resolved_services[task.meta.id] = servers
            await changed.wait()

    def _ipv6_only_peers(self, task: Task) -> set[str]:
        return self._network.ipv6_only_services(task.networks) - {task.service_id}

    async def _prefer_ipv6_if_needed(self, task: Task) -> bool:
        """Lets the task try IPv6 first if it needs that, and returns whether this was done."""
        if task.spec.networks and self._network.needs_ipv6(task.service_id, task.networks):
            try:
                await self._network.prefer_ipv6(task.meta.id, task.address)
                return True
            except (NetworkError, OSError) as error:
                logger.warning("task %s goes on trying IPv4 first: %s", task.meta.name, error)
        return False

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
