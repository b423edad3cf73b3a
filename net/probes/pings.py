"""Samples the destinations of this host's traffic, and pings other hosts through the overlay (RFC 792).

A kernel answers a ping by itself, so a host whose daemon restarts or is busy does not appear to be down.
"""

from __future__ import annotations

import contextlib
import os
import socket
import struct
from collections.abc import Iterator

from net.checksum import checksum
from net.firewall.sampling import LOG_GROUP
from net.netlink.packet_log import PacketLog

ANSWERS_AT_ONCE_MAX = 1024
_REQUEST = 8
_REPLY = 0
_MESSAGE = struct.Struct("!BxH4sd")  # type, checksum, identifier and sequence number, and the time of sending
# linux/icmp.h
_SOL_RAW = 255
_ICMP_FILTER = 1
_PACKET_BYTES_MAX = 128


class Pings:
    def __init__(self, stack: contextlib.ExitStack) -> None:
        """Opens the sockets, which `stack` closes. Raises KernelError or OSError."""
        self._samples = stack.enter_context(PacketLog(LOG_GROUP))
        kind = socket.SOCK_RAW | socket.SOCK_NONBLOCK
        self._socket = stack.enter_context(socket.socket(socket.AF_INET, kind, socket.IPPROTO_ICMP))
        self._socket.setsockopt(_SOL_RAW, _ICMP_FILTER, struct.pack("=i", ~(1 << _REPLY)))
        self._identifier = os.urandom(4)

    async def wait_for_traffic(self) -> None:
        await self._samples.wait()

    def destinations(self) -> set[str]:
        """Returns a sample of the addresses on other hosts that this host has sent to since the last call."""
        return {packet.target for packet in self._samples.read()}

    def send(self, address: str, now_s: float) -> None:
        message = _MESSAGE.pack(_REQUEST, 0, self._identifier, now_s)
        with contextlib.suppress(OSError):  # a ping that cannot be sent stays unanswered
            self._socket.sendto(_MESSAGE.pack(_REQUEST, checksum(message), self._identifier, now_s), (address, 0))

    def answers(self) -> Iterator[tuple[str, float]]:
        """Yields the source of each answer that has arrived, and the `now_s` of its ping."""
        for _ in range(ANSWERS_AT_ONCE_MAX):
            try:
                packet, (address, _) = self._socket.recvfrom(_PACKET_BYTES_MAX)
            except BlockingIOError:
                return
            if len(message := packet[(packet[0] & 15) * 4 :]) == _MESSAGE.size:
                kind, _, identifier, sent_s = _MESSAGE.unpack(message)
                if (kind, identifier) == (_REPLY, self._identifier):
                    yield address, sent_s
