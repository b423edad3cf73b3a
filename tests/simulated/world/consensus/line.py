"""Connections between members, with the timeouts that `raft.link` sets on its sockets. Buffers never fill."""

from __future__ import annotations

import errno
from collections import deque
from functools import partial

import trio

from raft.link import KEEPALIVE_IDLE_SECONDS, KEEPALIVE_INTERVAL_SECONDS
from tests.simulated.world.consensus.descriptors import Descriptor
from tests.simulated.world.wires.sockets import error_of
from tests.simulated.world.wires.tcp import CLOSED, Dial, End, Owner


class FakeLine(Descriptor):
    """Stands for `trio.SocketStream` before the handshake, and for `raft.link.TlsConnection` after it."""

    def __init__(self, end: End) -> None:
        super().__init__()
        self.socket = self
        self.certificate = b""  # of the other end
        self.silence_s_max = end.timeout_s
        self.waiting_bytes = 0
        self._end, self._simulation = end, end.owner.simulation
        self._queued: list[bytes] = []
        self._received: deque[bytes] = deque()
        self._lost = ""
        self._sent_s = self._simulation.now_s
        self._waiters = trio.lowlevel.ParkingLot()
        end.upper, end.on_lost = self, self._lose

    def getpeername(self) -> tuple[str, int]:
        return self.address(), 0

    def address(self) -> str:
        return self._end.peer.address

    def certificate_der(self) -> bytes:
        return self.certificate

    def queue(self, content: bytes) -> None:
        self._queued.append(content)
        self.waiting_bytes += len(content)

    def push(self) -> bool:
        if self._queued:
            if self._lost:
                raise OSError(self._lost)
            end = self._end
            end.timeout_s, self._sent_s = self.silence_s_max, self._simulation.now_s
            end.send(partial(end.peer.upper._take, b"".join(self._queued)))
            self._queued, self.waiting_bytes = [], 0
        return True

    async def drain(self) -> None:
        self.push()

    def readable(self) -> bool:
        return bool(self._received or self._lost)

    def read(self) -> bytes | None:
        if self._received:
            return self._received.popleft()
        if self._lost and self._lost != CLOSED:
            raise OSError(self._lost)
        return b"" if self._lost else None

    async def receive(self) -> bytes:
        while (arrived := self.read()) is None:
            await self._waiters.park()
        return arrived

    def close(self) -> None:
        self._end.close()

    async def aclose(self) -> None:
        self.close()

    def keep_alive(self) -> None:
        """Call it when links change. Of the kernel's periodic probes only the next one can find something."""
        idle_s = self._simulation.now_s - self._active_s()
        self._simulation.later(KEEPALIVE_IDLE_SECONDS - idle_s % KEEPALIVE_IDLE_SECONDS, self._probe)

    def _active_s(self) -> float:
        return max(self._sent_s, self._end.heard_s)

    def _probe(self) -> None:
        if self._simulation.now_s - self._active_s() > KEEPALIVE_IDLE_SECONDS - 1e-6:
            self._end.timeout_s = KEEPALIVE_INTERVAL_SECONDS  # the silence is then longer than TCP_USER_TIMEOUT
            self._end.send(lambda: None)

    def _take(self, content: bytes) -> None:
        self._received.append(content)
        self._wake()

    def _lose(self, reason: str) -> None:
        self._lost = reason
        self._wake()

    def _wake(self) -> None:
        if self._waiters:
            self._waiters.unpark_all()
        self.notify()


class Listener(trio.abc.Listener):
    def __init__(self, owner: Owner, port: int) -> None:
        self._owner, self._port = owner, port
        self._backlog: deque[FakeLine] = deque()
        self._waiters = trio.lowlevel.ParkingLot()
        owner.listen(port, self._connected)

    async def accept(self) -> FakeLine:
        await trio.lowlevel.checkpoint()
        while not self._backlog:
            await self._waiters.park()
        return self._backlog.popleft()

    async def aclose(self) -> None:
        self._owner.stop_listening(self._port)
        while self._backlog:
            self._backlog.popleft().close()

    def _connected(self, end: End) -> None:
        self._backlog.append(FakeLine(end))
        self._waiters.unpark_all()


async def connect(owner: Owner, address: str, port: int) -> FakeLine:
    """Tries until it is answered or cancelled."""
    lines: list[FakeLine | None] = []
    answered = trio.Event()

    def take(end: End | None) -> None:
        lines.append(end and FakeLine(end))
        answered.set()

    dial = Dial(owner, address, port, take)
    try:
        await answered.wait()
    except trio.Cancelled:
        dial.cancelled = True
        if any(lines):
            lines[0].close()
        raise
    if lines[0] is None:
        raise error_of(errno.ECONNREFUSED)
    return lines[0]
