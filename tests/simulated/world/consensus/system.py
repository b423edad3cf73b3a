"""A host's part in consensus as tests see it, and the stand-in for `raft.system.System`."""

from __future__ import annotations

import sqlite3
import ssl
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import trio
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from daemon.identity.certificates import check_issued_by
from daemon.identity.tls import NodeTls
from proto.process import clock
from raft.database import open_database
from raft.member import Member, Peer, RaftSettings, RaftStatus
from raft.simulation.disk import Disk
from tests.simulated.world.consensus.descriptors import FakeBell, FakeReadiness
from tests.simulated.world.consensus.tcp import Listener, Socket, Tcp
from tests.simulated.world.simulation import Process

if TYPE_CHECKING:
    from tests.simulated.world.host import Host


class RaftDisk(Disk):
    """The real file, which backups and recovery open too, with the faults `full` and `error_next`.

    A member syncs each commit and a turn takes no time here, so a power cut loses the same as kill -9: all that the
    member had not committed. Cuts in the middle of a write are left to `raft.simulation`.
    """

    def __post_init__(self) -> None:
        self._connection = None

    def open(self, path: Path) -> sqlite3.Connection:
        self._connection = open_database(path)
        self._connection.execute("pragma synchronous=off")
        return self.database

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()


class HostRaft:
    """`on_status`: called after each change of role, term, leader, quorum, voters or error."""

    def __init__(self, host: Host) -> None:
        self.member: Member | None = None  # of the daemon that runs
        self.disk = RaftDisk(b"")
        self.tcp = Tcp(host)
        self.on_status: list[Callable[[RaftStatus], None]] = []
        self.dice = host.simulation.random(f"{host.name}/raft")
        self._host = host

    def new_member(self, process: Process, settings: RaftSettings, known: Sequence[Peer], tls: NodeTls) -> Member:
        self.member = Member(settings, known, tls, FakeSystem(self._host))
        process.at_exit(self._release)
        for observe in self._host.on_consensus:
            observe(self.member.store, process)
        return self.member

    def status(self) -> RaftStatus:
        """Its role is "stopped" while no member runs."""
        return RaftStatus() if self.member is None else self._host.process.context.copy().run(self.member.status)

    async def report(self) -> None:
        async for status in self.member.role_changes():
            quorum = "with" if status.quorum else "without"
            self._host.note(f"raft: {status.role} in term {status.term}, {quorum} quorum, {len(status.voters)} voters")
            for observe in self.on_status:
                observe(status)

    def _release(self) -> None:
        self.member = None
        self.tcp.close_all()
        self.disk.close()


class FakeSystem:
    def __init__(self, host: Host) -> None:
        self._host, self._raft = host, host.raft

    async def run_thread(self, main: Callable[[], Awaitable[None]]) -> None:
        with trio.CancelScope(shield=True):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._raft.report)
                await main()
                nursery.cancel_scope.cancel()

    def open_database(self, path: Path) -> sqlite3.Connection:
        return self._raft.disk.open(path)

    def bell(self) -> FakeBell:
        return FakeBell(self._host.simulation, self._raft.dice)

    def readiness(self) -> FakeReadiness:
        return FakeReadiness()

    async def listen(self, address: str, port: int) -> list[Listener]:
        return [self._raft.tcp.listen(address, port)]

    async def connect(self, address: str, port: int) -> Socket:
        return await self._raft.tcp.connect(address, port)

    async def secure(self, plain: Socket, tls: NodeTls, settings: RaftSettings, server_side: bool) -> Socket:
        """The three messages of a TLS 1.3 handshake. Each side checks the other's certificate by its own clock."""
        identity = tls._identity
        own = identity.certificate.public_bytes(Encoding.DER)
        plain.silence_s_max = settings.connection_silence_ms_max / 1000
        try:
            if server_side:
                await _receive(plain)
            _send(plain, own if server_side else b"hello")
            plain.certificate = await _receive(plain)
            try:
                shown = x509.load_der_x509_certificate(plain.certificate)
                check_issued_by(shown, identity.ca_certificate, clock.unix_ms())
            except ValueError as error:
                raise _ssl_error("CERTIFICATE_VERIFY_FAILED") from error
            if not server_side:
                _send(plain, own)
        except BaseException:
            plain.close()
            raise
        return plain


def _send(socket: Socket, content: bytes) -> None:
    socket.queue(content)
    socket.push()


async def _receive(socket: Socket) -> bytes:
    if not (content := await socket.receive()):
        raise _ssl_error("UNEXPECTED_EOF_WHILE_READING")
    return content


def _ssl_error(reason: str) -> ssl.SSLError:
    error = ssl.SSLError(ssl.SSL_ERROR_SSL, reason)
    error.reason = reason
    return error
