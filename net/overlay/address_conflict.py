"""Detects whether another machine on the link has an address that this host has."""

from __future__ import annotations

import contextlib
import socket
import time

from net.netlink import links, tunnels
from net.netlink.addresses import list_addresses, read_address
from net.netlink.socket import NETLINK_ROUTE, Netlink
from net.overlay.floating_plan import claimant, probe
from proto.process.packet_filter import LOAD_BYTE, accept_only

ANSWER_SECONDS_MAX = 0.3
ATTEMPTS = 2
_FRAME_BYTES_MAX = 128
_ADVERTISEMENTS = ((LOAD_BYTE, 20, 58), (LOAD_BYTE, 54, 136))  # ICMPv6 neighbour advertisements


def interface_of(address: str) -> tuple[str, str]:
    """Returns the name and MAC of the interface with this address, or two empty strings."""
    with Netlink(NETLINK_ROUTE) as netlink:
        for reply in netlink.dump(list_addresses()):
            entry = read_address(reply)
            if entry is not None and entry.address == address:
                link_reply = netlink.get(links.get_link_by_index(entry.device))
                if link_reply is not None:
                    link = tunnels.read_link(link_reply)
                    return link.name, link.mac
    return "", ""


def who_else_has(address: str) -> str:
    """Returns the MAC of another machine that answers for `address`, or "". Blocks for under a second."""
    name, mac = interface_of(address)
    if ":" in address or not name or not mac or mac == "00:00:00:00:00:00":
        return ""
    return next(filter(None, (who_answers(name, address, ANSWER_SECONDS_MAX) for _ in range(ATTEMPTS))), "")


def who_answers(interface: str, address: str, seconds: float) -> str:
    """Probes for `address`, and returns the MAC of another machine that answers within `seconds`, or "". Blocks."""
    deadline_s = time.monotonic() + seconds
    # An error can also mean that the link is not Ethernet, where nobody can answer.
    with contextlib.suppress(OSError), socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0) as link:
        link.bind((interface, 0))
        own_mac: bytes = link.getsockname()[4]
        frame = probe(address, own_mac)
        if ":" in address:
            accept_only(link, _ADVERTISEMENTS, _FRAME_BYTES_MAX)
        link.bind((interface, int.from_bytes(frame[12:14])))
        link.send(frame)
        while (remaining_s := deadline_s - time.monotonic()) > 0:
            link.settimeout(remaining_s)
            if (mac := claimant(link.recv(_FRAME_BYTES_MAX), address)) not in (b"", own_mac):
                return mac.hex(":")
    return ""
