"""Lists sockets through sock_diag(7). The formats are in the kernel's include/uapi/linux/inet_diag.h."""

from __future__ import annotations

import socket
import struct
from collections.abc import Iterator

from net.errors import KernelError
from net.netlink.socket import Netlink, Reply, Request

NETLINK_SOCK_DIAG = 4
BY_FAMILY, DESTROY = 20, 21
ESTABLISHED, SYN_RECEIVED, UNCONNECTED, LISTEN = 1, 3, 7, 10
REQUEST = struct.Struct("=BBxxI48s")  # inet_diag_req_v2: family, protocol, states, and the socket's id


def list_sockets(netlink: Netlink, protocol: int, states: int) -> Iterator[Reply]:
    """Yields an inet_diag_msg for each socket in one of the states, which are bits. Raises KernelError."""
    for family in (socket.AF_INET, socket.AF_INET6):
        try:
            yield from netlink.dump(Request(BY_FAMILY, 0, REQUEST.pack(family, protocol, states, b""), "list sockets"))
        except KernelError:
            if family == socket.AF_INET:  # otherwise, the host has no IPv6
                raise
