"""Carries frames between members over mutual TLS. The connection's certificate identifies the sender.

Each member sends only on the connections that it dialled, and receives on those that others dialled. Each direction is
thus one ordered stream, and a newer connection from a member replaces the older one. When a connection breaks, its
queue is dropped and the leader resends the entries.
"""

from __future__ import annotations

import contextlib
import logging
import math
import ssl
from collections import deque
from collections.abc import Callable, Collection, Iterable
from dataclasses import replace

import trio

from proto.process import clock
from proto.process.backoff import Backoff
from raft.codec import decode, decode_hello, encode, encode_hello, framed
from raft.link import Frames, TlsConnection, TlsSource, closing
from raft.messages import Message
from raft.readiness import Readiness
from raft.refusals import Newcomers, Refusals
from raft.settings import Peer, RaftSettings
from raft.system import System

log = logging.getLogger(__name__)

NOT_REACHED = (OSError, trio.BrokenResourceError, trio.ClosedResourceError, trio.TooSlowError, ValueError)


class _OutgoingConnection:
    """Tracks the outgoing connection to one member. `line` is set while it is up."""

    def __init__(self) -> None:
        self.line: TlsConnection | None = None
        self.stuck = trio.Event()  # the kernel's buffer is full, so a task must send the rest
        self.used_at = clock.monotonic_s()
        self.scope = trio.CancelScope()
        self.up = False  # as last reported
        self.renewing = False  # this member has closed the line, only to dial again


class Transport:
    """Manages the connections, in the Raft thread's trio loop.

    Calls `ring` after it adds (sender, message) to `inbox` or (member, up) to `events`.
    """

    def __init__(
        self,
        settings: RaftSettings,
        tls: TlsSource,
        system: System,
        peers: Collection[Peer],
        ring: Callable[[], None],
        readiness: Readiness,
    ):
        self._system = system
        self._readiness = readiness
        self.inbox: deque[tuple[str, Message]] = deque()
        self.events: deque[tuple[str, bool]] = deque()
        self._settings = settings
        self._tls = tls
        self._ring = ring
        self._told = {peer.node_id: peer for peer in peers}  # addresses from the daemon
        self._greeted: dict[str, Peer] = {}  # addresses from hello frames
        self._voting: dict[str, Peer] = {}  # addresses from the log
        self._ways: dict[str, _OutgoingConnection] = {}
        self._inbound: dict[str, trio.CancelScope] = {}
        self._inbound_count = 0
        self._inbox_bytes = 0
        self._room = trio.lowlevel.ParkingLot()
        self._unsent: set[str] = set()  # members for whom something was queued since the last push
        self._last: tuple[Message, bytes] | None = None  # encoded last
        self._refusals = Refusals()
        self._newcomers = Newcomers(settings.newcomers_address_max)
        self._nursery: trio.Nursery | None = None

    # ---- for the turn loop --------------------------------------------------------------------

    def _send(self, member: str, message: Message) -> None:
        """Queues a message. Without a connection it is dropped, which Raft tolerates."""
        way = self._ways.get(member) or self._open_way(member)
        if way is None:
            return
        way.used_at = clock.monotonic_s()
        line = way.line
        if line is None:
            return
        line.queue(self._framed(message))
        if line.waiting_bytes > self._settings.outbox_bytes_max:
            log.warning("%s takes nothing any more: its connection is closed", member)
            self._hang_up(member, way)
            return
        self._unsent.add(member)

    def send_all(self, messages: Iterable[tuple[str, Message]]) -> None:
        """Sends messages, batched per member. On return, the kernel has as much as its buffers take."""
        for member, message in messages:
            self._send(member, message)
        for member in sorted(self._unsent):
            way = self._ways.get(member)
            if way is None or way.line is None:
                continue
            try:
                if not way.line.push():
                    way.stuck.set()
            except OSError as error:
                log.debug("the connection to %s broke: %s", member, error)
                self._hang_up(member, way)
        self._unsent.clear()

    def _framed(self, message: Message) -> bytes:
        # The same entries go to all members, most often in equal messages: encode them once.
        if self._last is None or self._last[0] != message:
            self._last = (message, framed(encode(message)))
        return self._last[1]

    def _hang_up(self, member: str, way: _OutgoingConnection) -> None:
        way.scope.cancel()
        self._set_line(member, way, None)

    def take_inbox(self) -> list[tuple[str, Message]]:
        """Removes and returns all received messages, in order for each sender."""
        taken = list(self.inbox)
        self.inbox.clear()
        self._inbox_bytes = 0
        if self._room:
            self._room.unpark_all()
        return taken

    def set_members(self, members: Collection[Peer]) -> None:
        """Sets the voters and learners, to which connections are always kept open."""
        self._voting = {peer.node_id: peer for peer in members}
        for member in self._voting:
            if member not in self._ways:
                self._open_way(member)

    def set_address(self, peer: Peer) -> None:
        """Sets a member's address, and reconnects if it has changed."""
        if self._told.get(peer.node_id) != peer:
            self._told[peer.node_id] = peer
            if peer.node_id in self._ways:
                self._ways[peer.node_id].scope.cancel()

    def moved(self, address: str) -> None:
        """Redials all members after this member's address or trusted CAs have changed, which informs them.

        A connection is reported as broken only if redialling fails. Otherwise a follower would think that its leader is
        gone.
        """
        self._settings = replace(self._settings, advertise_address=address)
        for way in self._ways.values():
            way.renewing = way.line is not None
            way.scope.cancel()

    def forget(self, member: str) -> None:
        """Forgets a removed node and closes its connections, unless it is still a voter or learner."""
        self._told.pop(member, None)
        self._greeted.pop(member, None)
        if member not in self._voting:
            for scope in (self._inbound.get(member), way.scope if (way := self._ways.get(member)) else None):
                if scope is not None:
                    scope.cancel()

    def is_up(self, member: str) -> bool:
        way = self._ways.get(member)
        return way is not None and way.line is not None

    # ---- running ------------------------------------------------------------------------------

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Listens and dials until cancelled. Raises OSError if the port is taken."""
        settings = self._settings
        listeners = await self._system.listen(settings.listen_address, settings.port)
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            try:
                for member in self._voting:
                    self._open_way(member)
                task_status.started()
                await trio.serve_listeners(self._inbound_guarded, listeners)
            finally:
                self._nursery = None

    def _address(self, member: str) -> Peer | None:
        return self._told.get(member) or self._greeted.get(member) or self._voting.get(member)

    def _open_way(self, member: str) -> _OutgoingConnection | None:
        if self._nursery is None or member == self._settings.node_id or self._address(member) is None:
            return None
        way = self._ways[member] = _OutgoingConnection()
        self._nursery.start_soon(self._keep_way, member, way)
        return way

    async def _keep_way(self, member: str, way: _OutgoingConnection) -> None:
        """Keeps reconnecting, with bounded backoff, as long as the connection is needed."""
        backoff = Backoff(self._settings.reconnect_ms_min, self._settings.reconnect_ms_max)
        reached = True
        try:
            while self._is_wanted(member, way):
                peer = self._address(member)
                if peer is None:
                    return  # it was removed
                with trio.CancelScope() as way.scope:
                    try:
                        with closing(await self._dial(peer)) as line:
                            reached = True
                            backoff.reset()
                            await self._use_way(member, way, line)
                    except NOT_REACHED as error:
                        level = logging.INFO if reached else logging.DEBUG
                        why = str(error) or "no answer in time"
                        log.log(level, "%s at %s:%d: %s", member, peer.address, peer.port, why)
                        reached = False
                    except Exception:
                        log.exception("the connection to %s failed", member)
                if way.renewing:
                    way.renewing = False
                    way.line = None
                    continue
                self._set_line(member, way, None)
                await trio.sleep(backoff.next() / 1000)
        finally:
            self._set_line(member, way, None)
            if self._ways.get(member) is way:
                del self._ways[member]

    async def _dial(self, peer: Peer) -> TlsConnection:
        """Connects to a peer. Raises one of NOT_REACHED, such as ValueError if another member answers there."""
        with trio.fail_after(self._settings.connect_ms_max / 1000):
            plain = await self._system.connect(self._settings.address_of(peer.node_id, peer.address), peer.port)
            line = await self._system.secure(plain, self._tls, self._settings, server_side=False)
        try:
            found = self._tls.peer_node_id(line.certificate_der())
            if found != peer.node_id:
                raise ValueError(f"{peer.address}:{peer.port} is {found}, not {peer.node_id}")
        except BaseException:
            line.close()
            raise
        return line

    def _is_wanted(self, member: str, way: _OutgoingConnection) -> bool:
        idle = clock.monotonic_s() - way.used_at
        return member in self._voting or idle < self._settings.dial_idle_ms_max / 1000

    async def _use_way(self, member: str, way: _OutgoingConnection, line: TlsConnection) -> None:
        hello = encode_hello(self._settings.port, self._settings.advertise_address)
        line.queue(framed(hello))
        await self._drain(line)
        self._set_line(member, way, line)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._until_closed, line, nursery.cancel_scope)
            with contextlib.suppress(*NOT_REACHED):
                await self._send_rests(member, way, line)
            nursery.cancel_scope.cancel()

    async def _send_rests(self, member: str, way: _OutgoingConnection, line: TlsConnection) -> None:
        """Sends what the kernel did not take at once, until the connection breaks or nobody wants it any more."""
        while self._is_wanted(member, way):
            way.stuck = trio.Event()
            await self._drain(line)
            idle_max = math.inf if member in self._voting else self._settings.dial_idle_ms_max / 1000
            with trio.move_on_after(idle_max):
                await way.stuck.wait()

    async def _drain(self, line: TlsConnection) -> None:
        # Giving up in the middle of a frame is fatal for the connection, so this ends it.
        with trio.fail_after(self._settings.connection_silence_ms_max / 1000):
            await line.drain()

    async def _until_closed(self, line: TlsConnection, scope: trio.CancelScope) -> None:
        with contextlib.suppress(*NOT_REACHED):
            await line.receive()
        scope.cancel()

    def _set_line(self, member: str, way: _OutgoingConnection, line: TlsConnection | None) -> None:
        """Sets the connection. Every new one is reported, because the previous one lost its messages in flight."""
        was_up = way.up
        way.up = line is not None
        way.line = line
        if was_up or way.up:
            self.events.append((member, way.up))
            self._ring()

    # ---- inbound ------------------------------------------------------------------------------

    async def _inbound_guarded(self, plain: trio.SocketStream) -> None:
        try:
            address = str(plain.socket.getpeername()[0])
        except OSError:
            address = ""
        if self._inbound_count >= self._settings.connections_max or not self._newcomers.enter(address):
            self._note_refusal(address, "too many connections")
            await trio.aclose_forcefully(plain)
            return
        self._inbound_count += 1
        try:
            line = await self._accept_handshake(plain, address)
            if line is not None:
                with closing(line):
                    await self._inbound_connection(line, address)
        except ValueError as error:
            self._note_refusal(address, str(error))
        except NOT_REACHED as error:
            log.debug("a connection ended: %s", error)
        except Exception:
            log.exception("a connection failed")
        finally:
            self._inbound_count -= 1

    async def _accept_handshake(self, plain: trio.SocketStream, address: str) -> TlsConnection | None:
        """Performs the server's handshake. Returns None if it fails."""
        try:
            with trio.fail_after(self._settings.connect_ms_max / 1000):
                return await self._system.secure(plain, self._tls, self._settings, server_side=True)
        except trio.TooSlowError:
            self._note_refusal(address, f"no TLS handshake within {self._settings.connect_ms_max} ms")
        except ssl.SSLError as error:
            self._note_refusal(
                address, f"no certificate of this cluster, or no TLS at all ({error.reason or 'cut off'})"
            )
        finally:
            self._newcomers.leave(address)
        return None

    def _note_refusal(self, who: str, why: str) -> None:
        self._refusals.note(who, why, clock.monotonic_s())

    async def _inbound_connection(self, line: TlsConnection, address: str) -> None:
        member = self._tls.peer_node_id(line.certificate_der())
        if not self._is_known(member):
            self._note_refusal(f"{member} at {address}", "it has no part in this cluster's consensus, or was removed")
            return
        with trio.CancelScope() as scope:
            older = self._inbound.get(member)
            if older is not None:
                older.cancel()
            self._inbound[member] = scope
            try:
                await self._read(member, line, scope)
            except ValueError as error:
                self._note_refusal(f"{member} at {address}", str(error))
            finally:
                if self._inbound.get(member) is scope:
                    del self._inbound[member]

    def _is_known(self, member: str) -> bool:
        """Returns whether a node may connect. A new member that knows no peers accepts any cluster certificate."""
        known = self._told.keys() | self._voting.keys()
        return member != self._settings.node_id and (not known or member in known)

    async def _read(self, member: str, line: TlsConnection, scope: trio.CancelScope) -> None:
        greeted = ended = False
        frames = Frames(self._settings.frame_bytes_max)

        def read() -> bool:
            nonlocal greeted, ended
            # Cancelled: a newer connection took its place, and nothing older may follow its messages.
            arrived = b"" if scope.cancel_called else line.read()
            ended = arrived == b""
            if arrived:
                for content in frames.add(arrived):
                    if greeted:
                        self.inbox.append((member, decode(content)))
                        self._inbox_bytes += len(content)
                    else:
                        self._take_hello(member, content, line)
                        greeted = True
            if self.inbox:
                self._ring()
            return not ended and self._inbox_bytes <= self._settings.inbox_bytes_max

        while not ended:
            while self._inbox_bytes > self._settings.inbox_bytes_max:
                await self._room.park()
            await self._readiness.serve(line.fileno(), read)

    def _take_hello(self, member: str, content: bytes, line: TlsConnection) -> None:
        """Adopts the address that a peer announces, because the log can record a new one only with a quorum."""
        port, address = decode_hello(content)
        greeted = self._greeted[member] = Peer(member, address or line.address(), port)
        known = self._address(member)
        if address and known is not None and known.address != address and known.port == port:
            self.set_address(greeted)
