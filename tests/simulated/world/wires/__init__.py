"""All that travels between simulated hosts, except Raft's own messages: gRPC, the join port, probes and datagrams."""

from __future__ import annotations

import contextlib
import subprocess
from collections import Counter
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import grpc
import trio

from daemon.node.errors import Kind, Refused
from daemon.node.identity.certificates import certificate_pem
from daemon.node.identity.tls import NodeTls
from daemon.node.rpc.access import Gate
from daemon.node.rpc.peers import MESSAGE_BYTES_MAX, Peers, foreign_options
from net.probes.socket import OnNote
from proto.rules.addresses import host_port_text
from tests.simulated.world.simulation import Process, current_process
from tests.simulated.world.wires.channel import AsyncChannel, BlockingChannel
from tests.simulated.world.wires.command_line import BackgroundCommand, Command
from tests.simulated.world.wires.datagrams import SimulatedProbes
from tests.simulated.world.wires.http2 import Credentials
from tests.simulated.world.wires.server import DirectPortal, Server
from tests.simulated.world.wires.sockets import ANY_ADDRESS, SimulatedSockets
from tests.simulated.world.wires.tcp import RESET, End, Owner

if TYPE_CHECKING:
    from tests.simulated.world.host import Host

_LOCAL_OPTIONS = (
    ("grpc.max_receive_message_length", MESSAGE_BYTES_MAX),
    ("grpc.initial_reconnect_backoff_ms", 20),
    ("grpc.max_reconnect_backoff_ms", 200),
)


class Wires:
    """Of one host."""

    def __init__(self, host: Host) -> None:
        self.listeners: dict[int | str, tuple[Owner, Callable[[End], object]]] = {}  # by port, or by a socket's path
        self.responder: SimulatedProbes | None = None
        self.other_addresses: list[str] = []  # at which it answers probes too
        self.drops_datagrams = False  # as a firewall does that lets only TCP pass
        self.probe_taps: list[Callable[[int, bytes], None]] = []  # get the port and content of each probe
        self.calls_made: Counter[str] = Counter()  # by the path of the method
        self.random = host.simulation.random(f"{host.name}/wires")
        self._host = host
        self._owners: dict[Process | None, Owner] = {}
        host.on_power_cut.append(self._lose_power)

    def local_channel(self) -> AsyncChannel:
        """A new channel to the daemon's Unix socket, for trio tasks of a test."""
        return AsyncChannel(self.owner(None), f"unix:{self._host.config.socket_path}", None, _LOCAL_OPTIONS)

    def run_cli(self, *arguments: str, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Runs `fairway` on this host; simulated time passes while it waits. Not for `exec`, `run` and the like."""
        return Command(self.owner(None), arguments, stdin).run()

    def start_cli(self, *arguments: str, stdin: str = "") -> BackgroundCommand:
        """The same in the background: it goes on whenever time passes."""
        return BackgroundCommand(self.owner(None), arguments, stdin)

    def change_address(self, address: str) -> None:
        """Connections of the old address fall silent."""
        self._host.address = address
        self._host.links.changed(f"{self._host.name} has the address {address}")

    def owner(self, process: Process | None) -> Owner:
        if process not in self._owners:
            self._owners[process] = Owner(self._host, process)
        return self._owners[process]

    def probes(
        self, process: Process | None, may_ask: Callable[[], Collection[str]], on_note: OnNote | None = None
    ) -> SimulatedProbes:
        return SimulatedProbes(self.owner(process), may_ask, on_note)

    def _lose_power(self) -> None:
        for end in list(self.owner(None).ends):
            end.lose(RESET)


class DaemonWires:
    """The part of `Machine` that reaches other hosts, for one process."""

    def __init__(self, owner: Owner) -> None:
        self.sockets = SimulatedSockets(owner)
        self._owner = owner
        self._nursery: trio.Nursery | None = None  # of the portal

    def peers(self, tls: NodeTls) -> Peers:
        return SimulatedPeers(self._owner, lambda: _credentials(tls))

    def portal(self, nursery: trio.Nursery) -> DirectPortal:
        self._nursery = nursery
        return DirectPortal()

    def unix_server(
        self, path: Path, gate: Gate, handlers: Sequence[grpc.GenericRpcHandler], names: Sequence[str]
    ) -> contextlib.AbstractAsyncContextManager[None]:
        """Health and reflection, which `names` are for, are not served."""
        return Server(self._owner, self._nursery, gate, handlers, None).serving(str(path))

    @contextlib.asynccontextmanager
    async def port_server(
        self,
        address: str,
        port: int,
        tls: NodeTls,
        gate: Gate,
        handlers: Sequence[grpc.GenericRpcHandler],
        names: Sequence[str],
    ) -> AsyncIterator[None]:
        if port in self._owner.host.wires.listeners or not (
            address in ANY_ADDRESS or self.sockets.is_own_address(address)
        ):
            raise Refused(f"cannot listen on {host_port_text(address, port)}", Kind.NOT_POSSIBLE)
        async with Server(self._owner, self._nursery, gate, handlers, lambda: _credentials(tls)).serving(port):
            yield


class SimulatedPeers(Peers):
    def __init__(self, owner: Owner, credentials: Callable[[], Credentials]) -> None:
        super().__init__(credentials)
        self._owner = owner

    def _open(self, where: str, options: list[tuple[str, Any]]) -> AsyncChannel:
        return AsyncChannel(self._owner, where, self._credentials(), options)

    def foreign_channel(
        self, target: str, ca_pem: bytes, certificate_pem: bytes, key_pem: bytes, connect_s_max: float
    ) -> AsyncChannel:
        return AsyncChannel(self._owner, target, Credentials(ca_pem, certificate_pem), foreign_options(connect_s_max))

    def blocking_channel(self, node_id: str, address: str, port: int) -> BlockingChannel:
        thread = Owner(self._owner.host, current_process())  # it gets its answers while the main loop is stalled
        where, options = self._target_and_options(node_id, address, port)
        return BlockingChannel(thread, where, self._credentials(), options)


def _credentials(tls: NodeTls) -> Credentials:
    return Credentials(tls._identity.ca_pem, certificate_pem(tls._identity.certificate))
