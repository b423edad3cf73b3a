"""Computes the checksum of IP, ICMP and TCP. Pure."""

from __future__ import annotations

import socket
import struct


def checksum(data: bytes) -> int:
    """Returns the RFC 1071 checksum of `data`, whose length must be even."""
    total: int = sum(struct.unpack(f">{len(data) // 2}H", data))
    while total >> 16:
        total = (total & 0xFFFF) + (total >> 16)
    return ~total & 0xFFFF


def with_tcp_checksum(addresses: bytes, segment: bytes) -> bytes:
    """Returns a TCP segment with its checksum filled in. `addresses` holds the packed source and destination."""
    before = segment[:16]
    after = segment[18:]
    # The pseudo-headers of IPv4 and IPv6 differ only in order and padding, which do not change the sum.
    data = addresses + struct.pack(">HH", socket.IPPROTO_TCP, len(segment)) + before + after
    return before + struct.pack(">H", checksum(data + bytes(len(data) % 2))) + after
