"""Resets the connections that this host has balanced to a task which is no longer the primary.

Deleting a connection's entry is enough for a client that sends: its next packet is balanced anew, and the new primary
or the firewall answers with a reset. A client that waits for an answer sends nothing, and the old primary's host may
be dead. So each client also gets a SYN from the address that it dialled. It must answer with an ACK (RFC 5961, 4.2),
and that is the next packet. This works without knowing any sequence number.

The SYN has the ACK flag too. The kernel starts no entry for such a packet, which the client's ACK would then match.
"""

from __future__ import annotations

import contextlib
import socket
import struct
from collections.abc import Collection

from net.checksum import checksum
from net.conntrack.entries import Entry, forget_listed
from net.netlink.routes import pack_address
from net.netlink.socket import NETLINK_NETFILTER, Netlink

_TCP = struct.Struct(">HHIIBBHHH")  # ports, sequence numbers, length, flags, window, checksum, urgent pointer
_SYN_ACK = 0x12
_HOP_LIMIT = 64


def reset_connections(addresses: Collection[str]) -> list[str]:
    """Ends the connections that were translated to these addresses, and returns the kernel's refusals as text.
    Members reach each other by their own addresses, and so stay connected."""
    found: list[Entry] = []

    def is_balanced(entry: Entry) -> bool:
        if balanced := entry.answers in addresses and entry.asked != entry.answers:
            found.append(entry)
        return balanced

    with Netlink(NETLINK_NETFILTER) as netlink:
        problems = forget_listed(
            netlink, socket.AF_UNSPEC, is_balanced, [pack_address(address) for address in addresses]
        )
    for family, is_ipv6 in ((socket.AF_INET, False), (socket.AF_INET6, True)):
        if entries := [entry for entry in found if entry.established and (":" in entry.source) == is_ipv6]:
            try:
                _send_challenges(family, entries)
            except OSError as error:
                problems.append(f"idle clients of a former primary cannot be reset: {error}")
    return problems


def _send_challenges(family: int, entries: Collection[Entry]) -> None:
    with socket.socket(family, socket.SOCK_RAW, socket.IPPROTO_RAW) as sender:
        sender.setblocking(False)
        for entry in entries:
            with contextlib.suppress(OSError):  # a client that cannot be reached finds out when it sends
                sender.sendto(challenge(entry), (entry.source, 0))


def challenge(entry: Entry) -> bytes:
    """Returns the IP packet that makes the client of a TCP connection send an ACK. Pure."""
    addresses = pack_address(entry.asked) + pack_address(entry.source)

    def segment(check: int) -> bytes:
        return _TCP.pack(entry.asked_port, entry.source_port, 0, 0, _TCP.size // 4 << 4, _SYN_ACK, 0, check, 0)

    # The pseudo-headers of IPv4 and IPv6 differ only in order and padding, which do not change the sum.
    tcp = segment(checksum(addresses + struct.pack(">HH", socket.IPPROTO_TCP, _TCP.size) + segment(0)))
    if ":" in entry.source:
        return struct.pack(">IHBB", 6 << 28, _TCP.size, socket.IPPROTO_TCP, _HOP_LIMIT) + addresses + tcp
    # The kernel fills in the length, the identification and the checksum (raw(7)).
    return struct.pack(">B7xBB2x", 0x45, _HOP_LIMIT, socket.IPPROTO_TCP) + addresses + tcp
