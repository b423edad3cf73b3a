"""Watches on which ports a task listens, and with which address families."""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from dataclasses import replace

import trio

from daemon.agent.tasks.ports import Ports, port_wait
from daemon.agent.tasks.runner import Readiness
from daemon.state.services import declared_tcp_ports
from net.errors import NetworkError
from net.network import Network
from net.tasks.sockets import TaskSockets
from proto.objects_pb2 import Task
from proto.process import ticker

POLL_S_MIN = 0.02
POLL_S_MAX = 0.5
STARTING_S = 15.0
STARTING_POLL_S = 1.0
SETTLED_AFTER_S = 120.0
SETTLED_POLL_S = 60.0
POLL_GROWTH = 1.5

Report = Callable[[Readiness], None]


class Listeners:
    """Adds the state of the task's ports to each `Readiness` that passes through `report`.

    A *silent* port is one that the service declares and the task does not answer on.
    """

    def __init__(self, network: Network, task: Task, pid: int, last_readiness: Readiness, report: Report) -> None:
        self._network = network
        self._task = task
        self._pid = pid
        self._report = report
        self._last_readiness = last_readiness
        self._ports = last_readiness.ports or Ports()
        # Tasks that share its network start only once it is ready, and they may be the ones that listen.
        self._declared = frozenset(() if task.spec.container.network_shared else declared_tcp_ports(task.spec))
        is_server = self._declared or (
            self._ports.listens and task.spec.networks and not task.spec.container.network_shared
        )
        self._wait_done = last_readiness.ready or task.spec.container.probes.HasField("ready") or not is_server
        # The tasks of a clustered program must reach each other before any is healthy, so a listening task is reported
        # as `starting` until it is ready. That does not apply if the service declares probes.
        self._is_starting = not (
            last_readiness.ready or task.status.up_unix_ms or task.spec.container.HasField("probes")
        )
        self._listens = False
        self._sockets: TaskSockets | None = None

    @property
    def all_silent(self) -> bool:
        return bool(self._declared) and self._declared <= self._ports.silent

    def report(self, readiness: Readiness) -> None:
        self._last_readiness = readiness
        self._poll()
        self._is_starting = self._is_starting and not readiness.ready
        self._report(replace(readiness, ports=self._ports, starting=self._is_starting and self._listens))

    async def wait(self, report: Report) -> None:
        """Waits for the ports that the task is expected to listen on. A task with a readiness probe does not wait."""
        if self._wait_done:
            return
        poll_s = POLL_S_MIN
        since_s: dict[tuple[frozenset[int], bool], float] = {}
        with await self._network.inside.sockets(self._pid) as sockets:
            while True:
                answering = self._answering_ports(sockets)
                no_other_task_ready = bool(self._task.spec.networks) and not self._network.serves(self._task.service_id)
                wait = port_wait(self._task.spec, self._ports, answering, sockets.listening(), no_other_task_ready)
                began_s = since_s.setdefault((self._declared & answering, bool(answering)), trio.current_time())
                if trio.current_time() >= began_s + wait.seconds_max:
                    break
                report(Readiness(False, message=wait.message))
                await trio.sleep(poll_s)
                poll_s = min(poll_s * POLL_GROWTH, POLL_S_MAX)
        self._ports = replace(
            self._ports, silent=self._declared - answering, untried=frozenset(), listens=bool(answering)
        )
        self._wait_done = True

    async def follow(self, task_status: trio.TaskStatus[None]) -> None:
        """Reports the ports that accept only IPv6, and the silent ones that begin to answer."""
        with contextlib.ExitStack() as stack:
            with contextlib.suppress(NetworkError):  # its process has ended
                self._sockets = stack.enter_context(await self._network.inside.sockets(self._pid))
            task_status.started()
            began_s = trio.current_time()
            while True:
                await ticker.sleep(self._poll_s(trio.current_time() - began_s))
                if self._poll():
                    self.report(self._last_readiness)

    def _poll_s(self, age_s: float) -> float:
        if age_s < STARTING_S and (self._ports.silent or not self._listens):
            return STARTING_POLL_S
        return SETTLED_POLL_S if age_s >= SETTLED_AFTER_S and not self._ports.silent else ticker.IDLE_INTERVAL_S

    def _poll(self) -> bool:
        """Polls the sockets, and returns whether anything has changed.

        While nothing listens, the address families stay as they were last seen, or as the task's predecessor had them.
        """
        before = self._ports, self._listens
        with contextlib.suppress(NetworkError, OSError):
            if self._sockets and self._task.spec.networks and (ports := self._sockets.ip_versions()):
                versions = ports.values()
                listens = self._ports.listens or any(port.endswith("/tcp") for port in ports)
                ipv4_only = all(ip_versions == {4} for ip_versions in versions)
                self._ports = replace(self._ports, ipv6_only={6} in versions, ipv4_only=ipv4_only, listens=listens)
                self._listens = True
            if self._sockets and self._wait_done and self._ports.silent:
                self._ports = replace(self._ports, silent=self._ports.silent - self._answering_ports(self._sockets))
        return (self._ports, self._listens) != before

    def _answering_ports(self, sockets: TaskSockets) -> set[int]:
        """Returns the task's ports that answer. On the host's network, undeclared ports may be any program's."""
        return sockets.answering() if self._task.spec.networks else sockets.listening() & self._declared
