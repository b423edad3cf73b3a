"""Provides the UDP sockets that all simulated hosts share, for their pulses and their answers to probes."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import struct
from collections.abc import Callable
from dataclasses import dataclass, field

import trio

from net.model import PROBE_PORT
from net.probes import frame

VXLAN_PORT = 4789
_IP_PKTINFO = 8
_SO_RCVBUFFORCE = 33
_RECEIVE_BUFFER_BYTES = 8 << 20
_DATAGRAMS_A_WAKE_MAX = 256

Peer = tuple[str, int]


@dataclass
class _PendingReply:
    answered: trio.Event = field(default_factory=trio.Event)
    content: bytes | None = None


class Datagrams:
    """Owns the shared sockets. Create it on the thread of the asyncio loop."""

    def __init__(self) -> None:
        self._open: dict[bytes, _PendingReply] = {}
        self._asker = _listen(0, self._heard)
        self._probes = _listen(PROBE_PORT, self._probed)
        self._tunnel = _listen(VXLAN_PORT, self._tunnelled)

    async def tell(self, own: str, address: str, content: bytes, seconds_max: float) -> bytes | None:
        """Does what `ProbeSocket.tell` does, from the address `own`."""
        nonce = os.urandom(frame.NONCE_BYTES)
        waiting = self._open[nonce] = _PendingReply()
        try:
            _send(self._asker, frame.note(nonce, content), socket.inet_aton(own), (address, PROBE_PORT))
            with trio.move_on_after(seconds_max):
                await waiting.answered.wait()
        finally:
            del self._open[nonce]
        return waiting.content

    def _heard(self, data: bytes, _own: bytes, _peer: Peer) -> None:
        if (answer := frame.read(data)) and (waiting := self._open.get(answer.nonce)):
            waiting.content = data[frame.FRAME_BYTES_MIN :]
            waiting.answered.set()

    def _probed(self, data: bytes, own: bytes, peer: Peer) -> None:
        if (asked := frame.read(data)) and asked.kind == frame.REQUEST:
            _send(self._probes, frame.answer(asked.nonce), own, peer)

    def _tunnelled(self, data: bytes, own: bytes, peer: Peer) -> None:
        """Answers a probe inside VXLAN, by swapping the addresses and ports of each layer."""
        vxlan = data[:8]
        ethernet = data[8:22]
        ip = data[22:42]
        udp = data[42:50]
        if ethernet[12:] != b"\x08\x00" or not (asked := frame.read(data[50:])) or asked.kind != frame.REQUEST:
            return
        answer = frame.answer(asked.nonce)
        ip = struct.pack(">BBHHHBBH", 0x45, 0, 28 + len(answer), 0, 0, 64, 17, 0) + ip[16:20] + ip[12:16]
        ip = ip[:10] + struct.pack(">H", -sum(struct.unpack(">10H", ip)) % 0xFFFF) + ip[12:]
        udp = udp[2:4] + udp[:2] + struct.pack(">HH", 8 + len(answer), 0)
        ethernet = ethernet[6:12] + ethernet[:6] + ethernet[12:]
        _send(self._tunnel, vxlan + ethernet + ip + udp + answer, own, (peer[0], VXLAN_PORT))


def _listen(port: int, take: Callable[[bytes, bytes, Peer], None]) -> socket.socket:
    """Binds a UDP port, and passes each datagram to `take` with its destination address and its sender."""
    sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
    sock.setsockopt(socket.IPPROTO_IP, _IP_PKTINFO, 1)
    sock.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, _RECEIVE_BUFFER_BYTES)
    sock.bind(("", port))

    def read() -> None:
        with contextlib.suppress(OSError):
            for _ in range(_DATAGRAMS_A_WAKE_MAX):
                data, ancillary, _, peer = sock.recvmsg(2048, 64)
                take(data, ancillary[0][2][8:12], peer)

    asyncio.get_running_loop().add_reader(sock, read)
    return sock


def _send(by: socket.socket, data: bytes, own: bytes, peer: Peer) -> None:
    with contextlib.suppress(OSError):
        by.sendmsg([data], [(socket.IPPROTO_IP, _IP_PKTINFO, bytes(4) + own + bytes(4))], 0, peer)
