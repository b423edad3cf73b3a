"""Stands for `proto.process.sockets.Sockets`."""

from __future__ import annotations

import errno
import ipaddress
import os
from collections import deque
from collections.abc import Set
from functools import partial
from types import SimpleNamespace

import trio

from tests.simulated.world.sites import host_at
from tests.simulated.world.wires.datagrams import send
from tests.simulated.world.wires.tcp import CLOSED, Dial, End, Owner

ANY_ADDRESS = ("::", "0.0.0.0")
_FIRST_FREE_PORT = 32768


def error_of(code: int) -> OSError:
    return OSError(code, os.strerror(code))


class SimulatedSockets:
    def __init__(self, owner: Owner) -> None:
        self._owner = owner
        self._host = owner.host

    async def connect(self, host: str, port: int) -> Stream:
        try:
            ipaddress.ip_address(host)
        except ValueError:
            raise OSError(f"simulated hosts have no names: {host}") from None
        ends: list[End | None] = []
        await self._dial(host, port, ends)
        if ends[0] is None:
            raise error_of(errno.ECONNREFUSED)
        return Stream(ends[0])

    async def listen(self, address: str, port: int) -> Listener:
        await trio.lowlevel.checkpoint()
        if address not in ANY_ADDRESS and not self.is_own_address(address):
            raise error_of(errno.EADDRNOTAVAIL)
        free = (each for each in range(_FIRST_FREE_PORT, 1 << 16) if each not in self._host.wires.listeners)
        return Listener(self._owner, address, port or next(free))

    async def answers(self, address: str, port: int, timeout_s: float) -> bool:
        try:
            ipaddress.ip_address(address)
        except ValueError:
            return False
        ends: list[End | None] = []
        with trio.move_on_after(timeout_s):
            await self._dial(address, port, ends)
        if ends and ends[0] is not None:
            ends[0].close()
        return bool(ends)

    def send_probe(self, address: str, port: int, probe: bytes) -> None:
        if (far := host_at(self._host, address)) is not None and port not in self._host.links.dropped_ports:
            send(self._host, far, lambda: [tap(port, probe) for tap in far.wires.probe_taps])

    async def await_probes(self, port: int, probes: Set[bytes], timeout_s: float, *, ipv6: bool) -> set[bytes]:
        arrived, complete = set(), trio.Event()

        def tap(to_port: int, probe: bytes) -> None:
            if to_port == port and probe in probes and ipv6 == (":" in self._host.address):
                arrived.add(probe)
                if arrived == probes:
                    self._owner.run(complete.set)

        self._host.wires.probe_taps.append(tap)
        try:
            with trio.move_on_after(timeout_s):
                await complete.wait()
        finally:
            self._host.wires.probe_taps.remove(tap)
        return arrived

    def is_own_address(self, address: str) -> bool:
        return address == self._host.address or ipaddress.ip_address(address).is_loopback

    def address_towards(self, destination: str) -> str | None:
        wanted, own = ipaddress.ip_address(destination), ipaddress.ip_address(self._host.address)
        return self._host.address if wanted.version == own.version and not wanted.is_loopback else None

    async def _dial(self, address: str, port: int, ends: list[End | None]) -> None:
        done = trio.Event()
        dial = Dial(self._owner, address, port, lambda end: (ends.append(end), done.set()))
        try:
            await done.wait()
        finally:
            dial.cancelled = True


class Stream(trio.abc.HalfCloseableStream):
    """As `trio.SocketStream`, with buffers that are never full."""

    def __init__(self, end: End) -> None:
        self.socket = SimpleNamespace(getsockname=lambda: (end.address, 0), getpeername=lambda: (end.peer.address, 0))
        self._end = end
        self._received = bytearray()
        self._ended = self._closed = False
        self._lost = ""
        self._waiting = trio.lowlevel.ParkingLot()
        end.on_lost, end.upper = self._lose, self

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        await self._send(bytes(data))

    async def send_eof(self) -> None:
        await self._send(None)

    async def wait_send_all_might_not_block(self) -> None:
        await trio.lowlevel.checkpoint()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        await trio.lowlevel.checkpoint()
        while not (self._received or self._ended or self._lost or self._closed):
            await self._waiting.park()
        if self._closed:
            raise trio.ClosedResourceError
        if not self._received and not self._ended and self._lost != CLOSED:
            raise trio.BrokenResourceError(self._lost)
        data = bytes(self._received[:max_bytes])
        del self._received[:max_bytes]
        return data

    async def aclose(self) -> None:
        self._closed = True
        self._end.close()
        self._waiting.unpark_all()
        await trio.lowlevel.checkpoint()

    async def _send(self, data: bytes | None) -> None:
        await trio.lowlevel.checkpoint()
        if self._closed:
            raise trio.ClosedResourceError
        if self._lost == CLOSED:  # the first write after the peer's close succeeds, and is answered by a reset
            self._ended, self._lost = True, os.strerror(errno.EPIPE)
        elif self._lost:
            raise trio.BrokenResourceError(self._lost)
        else:
            self._end.send(partial(self._end.peer.upper._take, data))

    def _take(self, data: bytes | None) -> None:
        if data is None:
            self._ended = True
        else:
            self._received += data
        self._waiting.unpark_all()

    def _lose(self, reason: str) -> None:
        self._lost = reason
        self._waiting.unpark_all()


class Listener(trio.abc.Listener[Stream]):
    """As `trio.SocketListener`."""

    def __init__(self, owner: Owner, address: str, port: int) -> None:
        self.socket = SimpleNamespace(getsockname=lambda: (address, port))
        self._owner, self._port = owner, port
        self._backlog: deque[Stream] = deque()
        self._waiting = trio.lowlevel.ParkingLot()
        owner.listen(port, self._connected)

    async def accept(self) -> Stream:
        await trio.lowlevel.checkpoint()
        while not self._backlog:
            await self._waiting.park()
        return self._backlog.popleft()

    async def aclose(self) -> None:
        self._owner.stop_listening(self._port)
        while self._backlog:
            self._backlog.popleft()._end.close()
        await trio.lowlevel.checkpoint()

    def _connected(self, end: End) -> None:
        self._backlog.append(Stream(end))
        self._waiting.unpark_all()
