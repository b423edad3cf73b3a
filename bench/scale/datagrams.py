"""Provides the UDP sockets that all simulated hosts share, to send heartbeats and answer reachability probes."""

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
_DATAGRAMS_PER_WAKEUP_MAX = 256

Peer = tuple[str, int]


@dataclass
class _PendingReply:
    answered: trio.Event = field(default_factory=trio.Event)
    content: bytes | None = None


class Datagrams:
    """Owns the shared sockets. Create it on the thread of the asyncio loop."""

    def __init__(self) -> None:
        self._pending: dict[bytes, _PendingReply] = {}
        self._request_socket = _listen(0, self._on_reply)
        self._probe_socket = _listen(PROBE_PORT, self._on_probe)
        self._tunnel_socket = _listen(VXLAN_PORT, self._on_tunnel_packet)

    async def tell(self, source: str, address: str, content: bytes, seconds_max: float) -> bytes | None:
        """Sends `content` from `source` to a host's probe port, like `ProbeSocket.tell`.

        Returns the reply's content, or None after `seconds_max`.
        """
        nonce = os.urandom(frame.NONCE_BYTES)
        pending = self._pending[nonce] = _PendingReply()
        try:
            _send(self._request_socket, frame.note(nonce, content), socket.inet_aton(source), (address, PROBE_PORT))
            with trio.move_on_after(seconds_max):
                await pending.answered.wait()
        finally:
            del self._pending[nonce]
        return pending.content

    def _on_reply(self, data: bytes, _local_address: bytes, _peer: Peer) -> None:
        if (answer := frame.read(data)) and (pending := self._pending.get(answer.nonce)):
            pending.content = data[frame.FRAME_BYTES_MIN :]
            pending.answered.set()

    def _on_probe(self, data: bytes, local_address: bytes, peer: Peer) -> None:
        if (request := frame.read(data)) and request.kind == frame.REQUEST:
            _send(self._probe_socket, frame.answer(request.nonce), local_address, peer)

    def _on_tunnel_packet(self, data: bytes, local_address: bytes, peer: Peer) -> None:
        """Answers a probe inside VXLAN, by swapping the addresses and ports of each layer."""
        vxlan = data[:8]
        ethernet = data[8:22]
        ip = data[22:42]
        udp = data[42:50]
        if ethernet[12:] != b"\x08\x00" or not (request := frame.read(data[50:])) or request.kind != frame.REQUEST:
            return
        answer = frame.answer(request.nonce)
        ip = struct.pack(">BBHHHBBH", 0x45, 0, 28 + len(answer), 0, 0, 64, 17, 0) + ip[16:20] + ip[12:16]
        ip = ip[:10] + struct.pack(">H", -sum(struct.unpack(">10H", ip)) % 0xFFFF) + ip[12:]
        udp = udp[2:4] + udp[:2] + struct.pack(">HH", 8 + len(answer), 0)
        ethernet = ethernet[6:12] + ethernet[:6] + ethernet[12:]
        _send(self._tunnel_socket, vxlan + ethernet + ip + udp + answer, local_address, (peer[0], VXLAN_PORT))


def _listen(port: int, on_datagram: Callable[[bytes, bytes, Peer], None]) -> socket.socket:
    """Binds a UDP port, and passes each datagram to `on_datagram` with its destination address and its sender."""
    sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
    sock.setsockopt(socket.IPPROTO_IP, _IP_PKTINFO, 1)
    sock.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, _RECEIVE_BUFFER_BYTES)
    sock.bind(("", port))

    def read() -> None:
        with contextlib.suppress(OSError):
            for _ in range(_DATAGRAMS_PER_WAKEUP_MAX):
                data, ancillary, _, peer = sock.recvmsg(2048, 64)
                on_datagram(data, ancillary[0][2][8:12], peer)

    asyncio.get_running_loop().add_reader(sock, read)
    return sock


def _send(sock: socket.socket, data: bytes, local_address: bytes, peer: Peer) -> None:
    with contextlib.suppress(OSError):
        sock.sendmsg([data], [(socket.IPPROTO_IP, _IP_PKTINFO, bytes(4) + local_address + bytes(4))], 0, peer)
