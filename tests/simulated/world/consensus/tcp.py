"""TCP connections between members, with the timeouts that `raft.link` sets on its sockets.

The kernel acknowledges for a frozen process, and its buffers never fill.
"""

from __future__ import annotations

import errno
import os
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING

import trio

from raft.link import KEEPALIVE_IDLE_SECONDS, KEEPALIVE_INTERVAL_SECONDS
from tests.simulated.world.consensus.descriptors import Descriptor

if TYPE_CHECKING:
    from tests.simulated.world.host import Host

RETRANSMIT_S_MIN = 0.2  # doubles with each attempt
SYN_RETRANSMIT_S = 1.0
FIN = b""
PROBE = None


def os_error(number: int) -> OSError:
    return OSError(number, os.strerror(number))


class Socket(Descriptor):
    """One end of a connection. It stands for `trio.SocketStream` and, after the handshake, for `raft.link.Line`."""

    peer: Socket

    def __init__(self, host: Host, sockets: dict[Socket, None]) -> None:
        """`sockets`: the host's open ones."""
        super().__init__()
        self.host, self.own_address = host, host.address
        self.socket = self
        self.certificate = b""  # of the other end
        self.silence_s_max = 5.0
        self.waiting_bytes = 0
        self._simulation, self._links = host.simulation, host.links
        self._sockets, self._boot = sockets, host.boots
        self._queued: list[bytes] = []
        self._received: deque[bytes] = deque()
        self._error = 0
        self._closed = False
        self._waiters = trio.lowlevel.ParkingLot()
        self._in_flight: deque[bytes | None] = deque()
        self._arrives_s = 0.0  # the last of them
        self._unacknowledged: list[bytes | None] | None = None  # while retransmitting
        self._heard_s = self._simulation.now_s
        self._probing = False
        sockets[self] = None

    # ---- for the member -------------------------------------------------------------------------------

    def getpeername(self) -> tuple[str, int]:
        return self.peer.own_address, 0

    def address(self) -> str:
        return self.peer.own_address

    def certificate_der(self) -> bytes:
        return self.certificate

    def queue(self, content: bytes) -> None:
        self._queued.append(content)
        self.waiting_bytes += len(content)

    def push(self) -> bool:
        if self._queued:
            if self._error or self._closed:
                raise os_error(self._error or errno.EBADF)
            self._send(b"".join(self._queued))
            self._queued, self.waiting_bytes = [], 0
        return True

    async def drain(self) -> None:
        self.push()

    def readable(self) -> bool:
        return bool(self._received or self._error)

    def read(self) -> bytes | None:
        if self._received:
            return self._received.popleft() if self._received[0] else FIN
        if self._error:
            raise os_error(self._error)
        return None

    async def receive(self) -> bytes:
        while (arrived := self.read()) is None:
            await self._waiters.park()
        return arrived

    def close(self) -> None:
        if not self._closed:
            self._closed = True
            self._sockets.pop(self, None)
            if not self._error:
                self._send(FIN)

    async def aclose(self) -> None:
        self.close()

    # ---- the kernel -----------------------------------------------------------------------------------

    def keep_alive(self) -> None:
        """The links have changed. Probes are sent only from then on, until one is answered."""
        if not self._probing and not (self._reaches_peer() and self.peer._reaches_peer() and self.peer._exists()):
            self._probing = True
            idle_s = (self._simulation.now_s - self._heard_s) % KEEPALIVE_IDLE_SECONDS
            self._simulation.later(KEEPALIVE_IDLE_SECONDS - idle_s, self._probe)

    def _probe(self) -> None:
        self._probing = False
        if self._exists() and not self._closed:
            self._send(PROBE)

    def _exists(self) -> bool:
        return self.host.powered and self.host.boots == self._boot and not self._error

    def _reaches_peer(self) -> bool:
        peer = self.peer
        unmoved = self.host.address == self.own_address and peer.host.address == peer.own_address
        return unmoved and self._links.passes(self.host, peer.host)

    def _send(self, segment: bytes | None) -> None:
        if self._unacknowledged is not None:
            self._unacknowledged.append(segment)
        elif self._exists():
            self._in_flight.append(segment)
            now_s = self._simulation.now_s
            self._arrives_s = max(self._arrives_s, now_s + self._links.latency_s(self.host, self.peer.host))
            self._simulation.later(self._arrives_s - now_s, self._arrive)

    def _arrive(self) -> None:
        if not self._in_flight:
            return  # lost with an earlier one
        peer = self.peer
        # What is on the wire still arrives when its sender has lost power.
        sent_before_cut = not self.host.powered and peer.host.powered
        if sent_before_cut or self._reaches_peer():
            peer._take(self._in_flight.popleft())
            if peer._reaches_peer():
                self._heard_s = self._simulation.now_s
                return
        lost = self._unacknowledged = list(self._in_flight)
        self._in_flight.clear()
        if lost == [PROBE]:
            self._retransmit_after(KEEPALIVE_INTERVAL_SECONDS, 0.0)
        else:
            self._retransmit_after(RETRANSMIT_S_MIN, self.silence_s_max)

    def _retransmit_after(self, pause_s: float, left_s: float) -> None:
        def retransmit() -> None:
            if not self._exists():
                return
            if left_s <= pause_s:
                self._fail(errno.ETIMEDOUT)
            elif self._reaches_peer() and self.peer._reaches_peer():
                segments, self._unacknowledged = self._unacknowledged, None
                for segment in segments:
                    self._send(segment)
            else:
                self._retransmit_after(2 * pause_s, left_s - pause_s)

        self._simulation.later(min(pause_s, left_s) if left_s else pause_s, retransmit)

    def _take(self, segment: bytes | None) -> None:
        if not self._exists() or self._closed:
            if self._reaches_peer():
                self._after_latency(lambda: self.peer._fail(errno.ECONNRESET))
        elif segment is not PROBE:
            self._heard_s = self._simulation.now_s
            self._received.append(segment)
            self._wake()

    def _after_latency(self, act: Callable[[], None]) -> None:
        self._simulation.later(self._links.latency_s(self.host, self.peer.host), act)

    def _fail(self, number: int) -> None:
        if self._exists() and not self._closed:
            self._error = number
            self._wake()

    def _wake(self) -> None:
        if self._waiters:
            self._waiters.unpark_all()
        self.notify()


class Listener(trio.abc.Listener):
    def __init__(self, address: str, port: int, listeners: dict[int, Listener]) -> None:
        """`listeners`: the host's, by port."""
        if port in listeners:
            raise os_error(errno.EADDRINUSE)
        self._address, self._port, self._listeners = address, port, listeners
        self._backlog: deque[Socket] = deque()
        self._waiters = trio.lowlevel.ParkingLot()
        listeners[port] = self

    def serves(self, address: str) -> bool:
        return self._address in ("0.0.0.0", "::", address)

    def offer(self, socket: Socket) -> None:
        self._backlog.append(socket)
        self._waiters.unpark_all()

    async def accept(self) -> Socket:
        await trio.lowlevel.checkpoint()
        while not self._backlog:
            await self._waiters.park()
        return self._backlog.popleft()

    def close(self) -> None:
        if self._listeners.get(self._port) is self:
            del self._listeners[self._port]
        while self._backlog:
            self._backlog.popleft().close()

    async def aclose(self) -> None:
        self.close()


class Tcp:
    """The sockets of one host's member."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._sockets: dict[Socket, None] = {}
        self._listeners: dict[int, Listener] = {}
        host.links.on_change.append(self._keep_alive)

    def listen(self, address: str, port: int) -> Listener:
        return Listener(address, port, self._listeners)

    async def connect(self, address: str, port: int) -> Socket:
        """Tries until it is answered or cancelled."""
        host, links = self._host, self._host.links
        while True:
            if (target := links.host_at(address)) is not None:
                await trio.sleep(links.latency_s(host, target) + links.latency_s(target, host))
                if target.address == address and links.passes(host, target) and links.passes(target, host):
                    break
            await trio.sleep(SYN_RETRANSMIT_S)
        listener = target.raft.tcp._listeners.get(port)
        if listener is None or not listener.serves(address):
            raise os_error(errno.ECONNREFUSED)
        near, far = Socket(host, self._sockets), Socket(target, target.raft.tcp._sockets)
        near.peer, far.peer = far, near
        listener.offer(far)
        return near

    def close_all(self) -> None:
        """The process has ended."""
        for each in [*self._listeners.values(), *self._sockets]:
            each.close()

    def _keep_alive(self) -> None:
        for socket in self._sockets:
            socket.keep_alive()
