"""Chooses the interface for a floating address, and builds the frames that announce it. Pure.

Announcements: IPv4 by ARP (RFC 5227, section 2.3), IPv6 by an unsolicited neighbour advertisement (RFC 4861, sections
4.4 and 7.2.6), each as a whole Ethernet frame.
"""

from __future__ import annotations

import ipaddress
import socket
import struct
from collections.abc import Iterable
from typing import NamedTuple

from net.checksum import checksum
from net.netlink.routes import pack_address

_ETHERTYPE_ARP = 0x0806
_ETHERTYPE_IPV6 = 0x86DD
_BROADCAST = b"\xff" * 6
_ARP_REQUEST = 1
_ARP_REPLY = 2
_ALL_NODES = socket.inet_pton(socket.AF_INET6, "ff02::1")
_SOLICITED_NODES = socket.inet_pton(socket.AF_INET6, "ff02::1:ff00:0")[:13]
_NEIGHBOUR_SOLICITATION = 135
_NEIGHBOUR_ADVERTISEMENT = 136
_OVERRIDE = 0x20000000
_TARGET_LINK_LAYER_ADDRESS = 2


class InterfaceAddress(NamedTuple):
    """Describes an address that the host already has."""

    device: int
    address: str
    prefix_bits: int


def device_for(address: str, present: Iterable[InterfaceAddress], underlay_address: str) -> int | None:
    """Returns the interface with the narrowest subnet that contains `address`, or else the underlay's, or None.

    A /32 or /128 does not count as a subnet.
    """
    target = ipaddress.ip_address(address)
    best: tuple[int, int] | None = None
    underlay = None
    for existing in present:
        if existing.address == underlay_address:
            underlay = existing.device
        if (":" in existing.address) != (target.version == 6) or existing.prefix_bits == target.max_prefixlen:
            continue
        subnet = ipaddress.ip_network(f"{existing.address}/{existing.prefix_bits}", strict=False)
        if target in subnet and (best is None or existing.prefix_bits > best[0]):
            best = (existing.prefix_bits, existing.device)
    return best[1] if best is not None else underlay


def valid_seconds(remaining_s: float) -> int:
    """Returns the kernel lifetime for an address that may be held for `remaining_s`, or 0 to remove it now."""
    return max(int(remaining_s), 0)


def announcements(address: str, mac: bytes) -> list[bytes]:
    """Returns the frames that move the address to `mac` in the neighbours' tables."""
    packed = pack_address(address)
    if len(packed) == 16:
        return [_advertisement(packed, mac)]
    # Some neighbours honour only requests, and some only replies.
    return [_arp(kind, packed, mac) for kind in (_ARP_REQUEST, _ARP_REPLY)]


def probe(address: str, mac: bytes) -> bytes:
    """Builds a frame that asks who has the address.

    It has no source address, so that it updates no caches (RFC 5227, section 2.1.1; RFC 4862, section 5.4.2).
    """
    packed = pack_address(address)
    if len(packed) == 16:
        return _icmpv6(_NEIGHBOUR_SOLICITATION, bytes(4) + packed, bytes(16), _SOLICITED_NODES + packed[13:], mac)
    return _arp(_ARP_REQUEST, packed, mac, sender=bytes(4))


def claimant(frame: bytes, address: str) -> bytes:
    """Returns the MAC that claims the address in this frame, or b""."""
    packed = pack_address(address)
    kind = int.from_bytes(frame[12:14])
    if kind == _ETHERTYPE_ARP and frame[28:32] == packed:
        return frame[22:28]
    advertises = frame[20:21] + frame[54:55] == bytes([socket.IPPROTO_ICMPV6, _NEIGHBOUR_ADVERTISEMENT])
    return frame[6:12] if kind == _ETHERTYPE_IPV6 and advertises and frame[62:78] == packed else b""


def _arp(kind: int, address: bytes, mac: bytes, sender: bytes = b"") -> bytes:
    body = struct.pack(">HHBBH", 1, 0x0800, 6, 4, kind) + mac + (sender or address)
    body += (bytes(6) if kind == _ARP_REQUEST else _BROADCAST) + address
    return _BROADCAST + mac + struct.pack(">H", _ETHERTYPE_ARP) + body


def _advertisement(address: bytes, mac: bytes) -> bytes:
    option = bytes([_TARGET_LINK_LAYER_ADDRESS, 1]) + mac
    body = struct.pack(">I", _OVERRIDE) + address + option
    return _icmpv6(_NEIGHBOUR_ADVERTISEMENT, body, address, _ALL_NODES, mac)


def _icmpv6(kind: int, body: bytes, source: bytes, group: bytes, mac: bytes) -> bytes:
    message = struct.pack(">BBH", kind, 0, 0) + body
    pseudo_header = source + group + struct.pack(">II", len(message), socket.IPPROTO_ICMPV6)
    message = struct.pack(">BBH", kind, 0, checksum(pseudo_header + message)) + body
    # Receivers accept only a hop limit of 255, which proves that the sender is on the link (RFC 4861, 7.1.2).
    header = struct.pack(">IHBB", 6 << 28, len(message), socket.IPPROTO_ICMPV6, 255) + source + group
    return b"\x33\x33" + group[-4:] + mac + struct.pack(">H", _ETHERTYPE_IPV6) + header + message
