"""Computes the checksum of IP, ICMP and TCP. Pure."""

from __future__ import annotations

import struct


def checksum(data: bytes) -> int:
    """Returns the RFC 1071 checksum of `data`, whose length must be even."""
    total: int = sum(struct.unpack(f">{len(data) // 2}H", data))
    while total >> 16:
        total = (total & 0xFFFF) + (total >> 16)
    return ~total & 0xFFFF
