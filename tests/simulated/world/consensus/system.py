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

from daemon.node.identity.certificates import check_issued_by
from daemon.node.identity.tls import NodeTls
from proto.process import clock
from raft.database import open_database
from raft.member import Member, Peer, RaftSettings, RaftStatus
from raft.simulation.disk import Disk
from tests.simulated.world.consensus.descriptors import FakeBell, FakeReadiness
from tests.simulated.world.consensus.line import FakeLine, Listener, connect
from tests.simulated.world.simulation import Process
from tests.simulated.world.wires.tcp import Owner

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
        self.on_status: list[Callable[[RaftStatus], None]] = []
        self.dice = host.simulation.random(f"{host.name}/raft")
        self._host = host
        self._thread: Owner | None = None
        host.links.on_change.append(self._keep_alive)

    def new_member(self, process: Process, settings: RaftSettings, known: Sequence[Peer], tls: NodeTls) -> Member:
        self._thread = Owner(self._host, process.new_thread())
        self.member = Member(settings, known, tls, FakeSystem(self._thread))
        process.at_exit(self._release)
        for observe in self._host.on_consensus:
            observe(self.member.store, process)
        return self.member

    def status(self) -> RaftStatus:
        """Its role is "stopped" while no member runs."""
        return RaftStatus() if self.member is None else self._thread.context().run(self.member.status)

    def stall(self, seconds: float) -> None:
        """As a slow disk: the raft thread stands still, and the rest of the daemon runs on."""
        self._host.note(f"the raft thread stalls for {seconds:.3f} s")
        if self.member is not None:
            self._thread.process.stall(seconds)

    async def report(self) -> None:
        async for status in self.member.role_changes():
            quorum = "with" if status.quorum else "without"
            self._host.note(f"raft: {status.role} in term {status.term}, {quorum} quorum, {len(status.voters)} voters")
            for observe in self.on_status:
                observe(status)

    def _keep_alive(self) -> None:
        for end in self._thread.ends if self._thread is not None else ():
            end.upper.keep_alive()

    def _release(self) -> None:
        self.member = None
        self.disk.close()


class FakeSystem:
    def __init__(self, thread: Owner) -> None:
        self._thread, self._raft = thread, thread.host.raft

    async def run_thread(self, main: Callable[[], Awaitable[None]]) -> None:
        ended = trio.Event()

        async def run() -> None:
            try:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._raft.report)
                    await main()
                    nursery.cancel_scope.cancel()
            finally:
                ended.set()

        self._thread.process.start(run)
        with trio.CancelScope(shield=True):
            await ended.wait()

    def open_database(self, path: Path) -> sqlite3.Connection:
        return self._raft.disk.open(path)

    def reserve(self, database: sqlite3.Connection, path: Path) -> Callable[[float], None]:
        return lambda now_s: None  # `RaftDisk.full` stands for a reserve that is used up

    def waker(self) -> FakeBell:
        return FakeBell(self._thread, self._raft.dice)

    def readiness(self) -> FakeReadiness:
        return FakeReadiness()

    async def listen(self, address: str, port: int) -> list[Listener]:
        return [Listener(self._thread, port)]

    async def connect(self, address: str, port: int) -> FakeLine:
        return await connect(self._thread, address, port)

    async def secure(self, stream: FakeLine, tls: NodeTls, settings: RaftSettings, server_side: bool) -> FakeLine:
        """The three messages of a TLS 1.3 handshake. Each side checks the other's certificate by its own clock."""
        identity = tls._identity
        own = identity.certificate.public_bytes(Encoding.DER)
        stream.silence_s_max = settings.connection_silence_ms_max / 1000
        try:
            if server_side:
                await _receive(stream)
            _send(stream, own if server_side else b"hello")
            stream.certificate = await _receive(stream)
            try:
                shown = x509.load_der_x509_certificate(stream.certificate)
                check_issued_by(shown, identity.issuer_of(shown) or identity.ca_certificate, clock.unix_ms())
            except ValueError as error:
                raise _ssl_error("CERTIFICATE_VERIFY_FAILED") from error
            if not server_side:
                _send(stream, own)
        except BaseException:
            stream.close()
            raise
        return stream


def _send(line: FakeLine, content: bytes) -> None:
    line.queue(content)
    line.push()


async def _receive(line: FakeLine) -> bytes:
    if not (content := await line.receive()):
        raise _ssl_error("UNEXPECTED_EOF_WHILE_READING")
    return content


def _ssl_error(reason: str) -> ssl.SSLError:
    error = ssl.SSLError(ssl.SSL_ERROR_SSL, reason)
    error.reason = reason
    return error
