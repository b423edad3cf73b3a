"""A client and a server, real or simulated, for the contract tests of the wires.

Run as a program with a folder and a port, it is the real server in a process of its own.
"""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import trio

from daemon.node.identity.identity import Identity
from daemon.node.identity.tls import NodeTls
from daemon.node.rpc.access import AccessContext, Gate
from daemon.node.rpc.service import HOST, Method, service_handler
from daemon.server.machine import Machine
from proto import host_pb2
from proto import objects_pb2 as objects
from proto.host_pb2_grpc import HostStub
from proto.process import grpc_trio
from tests.daemon.small_cluster import SmallCluster, config_in
from tests.simulated.world.host import START_UNIX_S, Host
from tests.simulated.world.links import Links
from tests.simulated.world.machine import SimulatedMachine
from tests.simulated.world.simulation import Simulation, simulated

PATIENCE_S = 60.0


@contextlib.asynccontextmanager
async def serving(
    machine: Any, identity: Identity, address: str, port: int, redirect: Any = None, **methods: Any
) -> AsyncIterator[trio.Nursery]:
    """The Host service with these methods; every caller of the cluster is a voter. Yields the nursery of handlers."""
    everything = {Method(each, "").python_name: None for each in HOST.methods} | methods
    gate = Gate(lambda: AccessContext(identity.cluster_id, lambda _: objects.Node(role=objects.NODE_ROLE_VOTER)))
    async with trio.open_nursery() as outer:
        handlers_nursery = await outer.start(_nursery)
        handlers = [service_handler(HOST, SimpleNamespace(**everything), machine.portal(handlers_nursery), redirect)]
        async with machine.port_server(address, port, NodeTls(identity), gate, handlers, [HOST.full_name]):
            yield handlers_nursery
        outer.cancel_scope.cancel()


async def _nursery(task_status: trio.TaskStatus[trio.Nursery]) -> None:
    async with trio.open_nursery() as nursery:
        task_status.started(nursery)
        await trio.sleep_forever()


async def echo(receive: Any, _caller: Any, send: Any) -> None:
    while (message := await receive()) is not None:
        await send(host_pb2.ExecOutput(stdout=message.stdin))


async def _serve_echo(machine: Any, identity: Identity, address: str, port: int, ready: Callable[[], object]) -> None:
    async with serving(machine, identity, address, port, exec=echo):
        ready()
        await trio.sleep_forever()


class TwoHosts:
    """Both have the same identity. `client` and `server` are their machines."""

    address: str
    port: int
    client: Any
    server: Any

    def __init__(self, folder: Path, begun_unix_ms: int | None) -> None:
        self.folder, self.begun_unix_ms = folder, begun_unix_ms
        self.identity = SmallCluster(folder / "own", begun_unix_ms=begun_unix_ms).identity
        self.peers = self.client.peers(NodeTls(self.identity))

    def serving(self, **methods: Any) -> contextlib.AbstractAsyncContextManager[trio.Nursery]:
        return serving(self.server, self.identity, self.address, self.port, **methods)

    @property
    def channel(self) -> Any:
        return self.peers.channel(self.identity.node_id, self.address, self.port)

    @property
    def stub(self) -> Any:
        return HostStub(self.channel)

    async def tell(self, story: Callable[[TwoHosts], Awaitable[None]]) -> None:
        try:
            with trio.fail_after(PATIENCE_S):
                await story(self)
        finally:
            await self.peers.close()


class RealHosts(TwoHosts):
    address = "127.0.0.1"

    def __init__(self, folder: Path) -> None:
        self.client = self.server = Machine(config_in(folder))
        with socket.socket() as free:
            free.bind((self.address, 0))
            self.port = free.getsockname()[1]
        self._daemon: subprocess.Popen[bytes] | None = None
        super().__init__(folder, None)

    def run(self, story: Callable[[TwoHosts], Awaitable[None]]) -> None:
        try:
            grpc_trio.run(self.tell, story)
        finally:
            if self._daemon is not None:
                self._daemon.kill()
                self._daemon.communicate()

    async def start_daemon(self) -> None:
        """A process whose Exec echoes."""
        command = [sys.executable, "-m", __name__, str(self.folder / "own"), str(self.port)]
        start = partial(subprocess.Popen, command, stdout=subprocess.PIPE, cwd=Path(__file__).parents[3])
        self._daemon = await trio.to_thread.run_sync(start)
        assert await trio.to_thread.run_sync(self._daemon.stdout.readline)

    async def signal_daemon(self, number: signal.Signals) -> None:
        """Returns when the signal has taken effect."""
        self._daemon.send_signal(number)
        await trio.to_thread.run_sync(os.waitid, os.P_PID, self._daemon.pid, _EFFECTS[number] | os.WNOWAIT)


_EFFECTS = {signal.SIGKILL: os.WEXITED, signal.SIGSTOP: os.WSTOPPED, signal.SIGCONT: os.WCONTINUED}


class SimulatedHosts(TwoHosts):
    port = 7443

    def __init__(self, folder: Path, simulation: Simulation) -> None:
        self.simulation, self.links = simulation, Links(simulation)
        self.near, self.far = (Host(simulation, self.links, number, folder) for number in (1, 2))
        self.address = self.far.address
        self.client = SimulatedMachine(self.near, self.near.new_process("client"))
        self.server = SimulatedMachine(self.far, self.far.new_process("server"))
        super().__init__(folder, START_UNIX_S * 1000)

    def run(self, story: Callable[[TwoHosts], Awaitable[None]]) -> None:
        self.simulation.call(self.tell, story)

    async def start_daemon(self) -> None:
        self._daemon, ready = self.far.new_process("daemon"), trio.Event()
        machine = SimulatedMachine(self.far, self._daemon)
        self._daemon.start(partial(_serve_echo, machine, self.identity, self.address, self.port, ready.set))
        await ready.wait()

    async def signal_daemon(self, number: signal.Signals) -> None:
        daemon = self._daemon
        await self.inject(
            {signal.SIGKILL: daemon.kill, signal.SIGSTOP: daemon.freeze, signal.SIGCONT: daemon.thaw}[number]
        )

    async def inject(self, fault: Callable[[], object]) -> None:
        done = trio.Event()
        self.simulation.later(0, lambda: (fault(), done.set()))
        await done.wait()


@contextlib.contextmanager
def two_hosts(kind: str, folder: Path) -> Iterator[TwoHosts]:
    if kind == "real":
        yield RealHosts(folder)
    else:
        with simulated(1) as simulation:
            yield SimulatedHosts(folder, simulation)


if __name__ == "__main__":
    config = config_in(Path(sys.argv[1]))
    own = Identity.load(config.identity_folder)
    grpc_trio.run(_serve_echo, Machine(config), own, RealHosts.address, int(sys.argv[2]), partial(os.write, 1, b"\n"))
