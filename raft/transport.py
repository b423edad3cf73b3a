"""Carries frames between Raft members over mutual TLS. The connection's certificate identifies the sender.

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
from raft.refusals import HandshakeLimiter, Refusals
from raft.settings import Peer, RaftSettings
from raft.system import System

log = logging.getLogger(__name__)

NOT_REACHED = (OSError, trio.BrokenResourceError, trio.ClosedResourceError, trio.TooSlowError, ValueError)


class _OutgoingConnection:
    """Tracks the outgoing connection to one member. `connection` is set while it is up."""

    def __init__(self) -> None:
        self.connection: TlsConnection | None = None
        self.has_backlog = trio.Event()  # the kernel's buffer is full, so a task must send the rest
        self.used_at = clock.monotonic_s()
        self.scope = trio.CancelScope()
        self.up = False  # the state that was last added to `Transport.events`
        self.redialling = False  # this member has closed the connection, only to dial again


class Transport:
    """Manages the connections, in the Raft thread's trio loop.

    Calls `on_input` after it adds (sender, message) to `inbox` or (member, up) to `events`.
    """

    def __init__(
        self,
        settings: RaftSettings,
        tls: TlsSource,
        system: System,
        peers: Collection[Peer],
        on_input: Callable[[], None],
        readiness: Readiness,
    ):
        self._system = system
        self._readiness = readiness
        self.inbox: deque[tuple[str, Message]] = deque()
        self.events: deque[tuple[str, bool]] = deque()
        self._settings = settings
        self._tls = tls
        self._notify = on_input
        self._configured_peers = {peer.node_id: peer for peer in peers}  # addresses from the daemon
        self._announced_peers: dict[str, Peer] = {}  # addresses that peers sent in their first frame (the "hello")
        self._members: dict[str, Peer] = {}  # addresses from the log
        self._outgoing: dict[str, _OutgoingConnection] = {}
        self._inbound: dict[str, trio.CancelScope] = {}
        self._inbound_count = 0
        self._inbox_bytes = 0
        self._inbox_waiters = trio.lowlevel.ParkingLot()  # readers that wait for space in the inbox
        self._members_to_flush: set[str] = set()  # members for whom something was queued since the last push
        self._last_frame: tuple[Message, bytes] | None = None  # the last encoded message and its frame
        self._refusals = Refusals()
        self._handshakes = HandshakeLimiter(settings.newcomers_address_max)
        self._nursery: trio.Nursery | None = None

    # ---- for the Raft loop --------------------------------------------------------------------

    def _send(self, member: str, message: Message) -> None:
        """Queues a message. Without a connection it is dropped, which Raft tolerates."""
        outgoing = self._outgoing.get(member) or self._open_outgoing(member)
        if outgoing is None:
            return
        outgoing.used_at = clock.monotonic_s()
        connection = outgoing.connection
        if connection is None:
            return
        connection.queue(self._framed(message))
        if connection.waiting_bytes > self._settings.outbox_bytes_max:
            log.warning("%s takes nothing any more: its connection is closed", member)
            self._disconnect(member, outgoing)
            return
        self._members_to_flush.add(member)

    def send_all(self, messages: Iterable[tuple[str, Message]]) -> None:
        """Sends messages, batched per member. On return, the kernel has as much as its buffers take."""
        for member, message in messages:
            self._send(member, message)
        for member in sorted(self._members_to_flush):
            outgoing = self._outgoing.get(member)
            if outgoing is None or outgoing.connection is None:
                continue
            try:
                if not outgoing.connection.push():
                    outgoing.has_backlog.set()
            except OSError as error:
                log.debug("the connection to %s broke: %s", member, error)
                self._disconnect(member, outgoing)
        self._members_to_flush.clear()

    def _framed(self, message: Message) -> bytes:
        # The same entries go to all members, most often in equal messages: encode them once.
        if self._last_frame is None or self._last_frame[0] != message:
            self._last_frame = (message, framed(encode(message)))
        return self._last_frame[1]

    def _disconnect(self, member: str, outgoing: _OutgoingConnection) -> None:
        outgoing.scope.cancel()
        self._set_connection(member, outgoing, None)

    def take_inbox(self) -> list[tuple[str, Message]]:
        """Removes and returns all received messages, in order for each sender."""
        messages = list(self.inbox)
        self.inbox.clear()
        self._inbox_bytes = 0
        if self._inbox_waiters:
            self._inbox_waiters.unpark_all()
        return messages

    def set_members(self, members: Collection[Peer]) -> None:
        """Sets the voters and learners, to which connections are always kept open."""
        self._members = {peer.node_id: peer for peer in members}
        for member in self._members:
            if member not in self._outgoing:
                self._open_outgoing(member)

    def set_address(self, peer: Peer) -> None:
        """Sets a member's address, and reconnects if it has changed."""
        if self._configured_peers.get(peer.node_id) != peer:
            self._configured_peers[peer.node_id] = peer
            if peer.node_id in self._outgoing:
                self._outgoing[peer.node_id].scope.cancel()

    def moved(self, address: str) -> None:
        """Redials all members, so that they see this member's new address or trusted CAs.

        A connection is reported as broken only if redialling fails. Otherwise a follower would think that its leader is
        gone.
        """
        self._settings = replace(self._settings, advertise_address=address)
        for outgoing in self._outgoing.values():
            outgoing.redialling = outgoing.connection is not None
            outgoing.scope.cancel()

    def forget(self, member: str) -> None:
        """Forgets a removed node and closes its connections, unless it is still a voter or learner."""
        self._configured_peers.pop(member, None)
        self._announced_peers.pop(member, None)
        if member not in self._members:
            outgoing = self._outgoing.get(member)
            for scope in (self._inbound.get(member), outgoing.scope if outgoing else None):
                if scope is not None:
                    scope.cancel()

    def is_up(self, member: str) -> bool:
        outgoing = self._outgoing.get(member)
        return outgoing is not None and outgoing.connection is not None

    # ---- running ------------------------------------------------------------------------------

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Listens and dials until cancelled. Raises OSError if the port is taken."""
        settings = self._settings
        listeners = await self._system.listen(settings.listen_address, settings.port)
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            try:
                for member in self._members:
                    self._open_outgoing(member)
                task_status.started()
                await trio.serve_listeners(self._handle_inbound, listeners)
            finally:
                self._nursery = None

    def _address(self, member: str) -> Peer | None:
        return self._configured_peers.get(member) or self._announced_peers.get(member) or self._members.get(member)

    def _open_outgoing(self, member: str) -> _OutgoingConnection | None:
        if self._nursery is None or member == self._settings.node_id or self._address(member) is None:
            return None
        outgoing = self._outgoing[member] = _OutgoingConnection()
        self._nursery.start_soon(self._keep_connected, member, outgoing)
        return outgoing

    async def _keep_connected(self, member: str, outgoing: _OutgoingConnection) -> None:
        """Keeps reconnecting, with bounded backoff, as long as the connection is needed."""
        backoff = Backoff(self._settings.reconnect_ms_min, self._settings.reconnect_ms_max)
        was_reachable = True
        try:
            while self._is_needed(member, outgoing):
                peer = self._address(member)
                if peer is None:
                    return  # it was removed
                with trio.CancelScope() as outgoing.scope:
                    try:
                        with closing(await self._dial(peer)) as connection:
                            was_reachable = True
                            backoff.reset()
                            await self._use_connection(member, outgoing, connection)
                    except NOT_REACHED as error:
                        level = logging.INFO if was_reachable else logging.DEBUG
                        reason = str(error) or "no answer in time"
                        log.log(level, "%s at %s:%d: %s", member, peer.address, peer.port, reason)
                        was_reachable = False
                    except Exception:
                        log.exception("the connection to %s failed", member)
                if outgoing.redialling:
                    outgoing.redialling = False
                    outgoing.connection = None
                    continue
                self._set_connection(member, outgoing, None)
                await trio.sleep(backoff.next() / 1000)
        finally:
            self._set_connection(member, outgoing, None)
            if self._outgoing.get(member) is outgoing:
                del self._outgoing[member]

    async def _dial(self, peer: Peer) -> TlsConnection:
        """Connects to a peer. Raises one of NOT_REACHED, such as ValueError if another member answers there."""
        with trio.fail_after(self._settings.connect_ms_max / 1000):
            stream = await self._system.connect(self._settings.address_of(peer.node_id, peer.address), peer.port)
            connection = await self._system.secure(stream, self._tls, self._settings, server_side=False)
        try:
            actual_id = self._tls.peer_node_id(connection.certificate_der())
            if actual_id != peer.node_id:
                raise ValueError(f"{peer.address}:{peer.port} is {actual_id}, not {peer.node_id}")
        except BaseException:
            connection.close()
            raise
        return connection

    def _is_needed(self, member: str, outgoing: _OutgoingConnection) -> bool:
        idle_s = clock.monotonic_s() - outgoing.used_at
        return member in self._members or idle_s < self._settings.dial_idle_ms_max / 1000

    async def _use_connection(self, member: str, outgoing: _OutgoingConnection, connection: TlsConnection) -> None:
        hello = encode_hello(self._settings.port, self._settings.advertise_address)
        connection.queue(framed(hello))
        await self._drain(connection)
        self._set_connection(member, outgoing, connection)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._until_closed, connection, nursery.cancel_scope)
            with contextlib.suppress(*NOT_REACHED):
                await self._send_backlog(member, outgoing, connection)
            nursery.cancel_scope.cancel()

    async def _send_backlog(self, member: str, outgoing: _OutgoingConnection, connection: TlsConnection) -> None:
        """Sends what the kernel did not take at once, until the connection breaks or is no longer needed."""
        while self._is_needed(member, outgoing):
            outgoing.has_backlog = trio.Event()
            await self._drain(connection)
            idle_max = math.inf if member in self._members else self._settings.dial_idle_ms_max / 1000
            with trio.move_on_after(idle_max):
                await outgoing.has_backlog.wait()

    async def _drain(self, connection: TlsConnection) -> None:
        # A timeout in the middle of a frame makes the connection unusable, so it raises and ends the connection.
        with trio.fail_after(self._settings.connection_silence_ms_max / 1000):
            await connection.drain()

    async def _until_closed(self, connection: TlsConnection, scope: trio.CancelScope) -> None:
        with contextlib.suppress(*NOT_REACHED):
            await connection.receive()
        scope.cancel()

    def _set_connection(self, member: str, outgoing: _OutgoingConnection, connection: TlsConnection | None) -> None:
        """Sets the connection. Every new one is reported, because the previous one lost its messages in flight."""
        was_up = outgoing.up
        outgoing.up = connection is not None
        outgoing.connection = connection
        if was_up or outgoing.up:
            self.events.append((member, outgoing.up))
            self._notify()

    # ---- inbound ------------------------------------------------------------------------------

    async def _handle_inbound(self, stream: trio.SocketStream) -> None:
        try:
            address = str(stream.socket.getpeername()[0])
        except OSError:
            address = ""
        if self._inbound_count >= self._settings.connections_max or not self._handshakes.enter(address):
            self._note_refusal(address, "too many connections")
            await trio.aclose_forcefully(stream)
            return
        self._inbound_count += 1
        try:
            connection = await self._accept_handshake(stream, address)
            if connection is not None:
                with closing(connection):
                    await self._inbound_connection(connection, address)
        except ValueError as error:
            self._note_refusal(address, str(error))
        except NOT_REACHED as error:
            log.debug("a connection ended: %s", error)
        except Exception:
            log.exception("a connection failed")
        finally:
            self._inbound_count -= 1

    async def _accept_handshake(self, stream: trio.SocketStream, address: str) -> TlsConnection | None:
        """Performs the server's handshake. Returns None if it fails."""
        try:
            with trio.fail_after(self._settings.connect_ms_max / 1000):
                return await self._system.secure(stream, self._tls, self._settings, server_side=True)
        except trio.TooSlowError:
            self._note_refusal(address, f"no TLS handshake within {self._settings.connect_ms_max} ms")
        except ssl.SSLError as error:
            self._note_refusal(
                address, f"no certificate of this cluster, or no TLS at all ({error.reason or 'cut off'})"
            )
        finally:
            self._handshakes.leave(address)
        return None

    def _note_refusal(self, peer: str, reason: str) -> None:
        self._refusals.note(peer, reason, clock.monotonic_s())

    async def _inbound_connection(self, connection: TlsConnection, address: str) -> None:
        member = self._tls.peer_node_id(connection.certificate_der())
        if not self._is_known(member):
            self._note_refusal(f"{member} at {address}", "it has no part in this cluster's consensus, or was removed")
            return
        with trio.CancelScope() as scope:
            previous_scope = self._inbound.get(member)
            if previous_scope is not None:
                previous_scope.cancel()
            self._inbound[member] = scope
            try:
                await self._read(member, connection, scope)
            except ValueError as error:
                self._note_refusal(f"{member} at {address}", str(error))
            finally:
                if self._inbound.get(member) is scope:
                    del self._inbound[member]

    def _is_known(self, member: str) -> bool:
        """Returns whether a node may connect. A new member that knows no peers accepts any cluster certificate."""
        known_ids = self._configured_peers.keys() | self._members.keys()
        return member != self._settings.node_id and (not known_ids or member in known_ids)

    async def _read(self, member: str, connection: TlsConnection, scope: trio.CancelScope) -> None:
        has_hello = is_closed = False
        frames = Frames(self._settings.frame_bytes_max)

        def read() -> bool:
            nonlocal has_hello, is_closed
            # If cancelled, a newer connection has replaced this one, and older messages must not follow its messages.
            data = b"" if scope.cancel_called else connection.read()
            is_closed = data == b""
            if data:
                for content in frames.add(data):
                    if has_hello:
                        self.inbox.append((member, decode(content)))
                        self._inbox_bytes += len(content)
                    else:
                        self._handle_hello(member, content, connection)
                        has_hello = True
            if self.inbox:
                self._notify()
            return not is_closed and self._inbox_bytes <= self._settings.inbox_bytes_max

        while not is_closed:
            while self._inbox_bytes > self._settings.inbox_bytes_max:
                await self._inbox_waiters.park()
            await self._readiness.serve(connection.fileno(), read)

    def _handle_hello(self, member: str, content: bytes, connection: TlsConnection) -> None:
        """Adopts the address that a peer announces, because the log can record a new one only with a quorum."""
        port, address = decode_hello(content)
        announced_peer = self._announced_peers[member] = Peer(member, address or connection.address(), port)
        known_peer = self._address(member)
        if address and known_peer is not None and known_peer.address != address and known_peer.port == port:
            self.set_address(announced_peer)
