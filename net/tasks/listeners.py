"""Lists the listening sockets of a network namespace (sock_diag(7); include/uapi/linux/inet_diag.h)."""

from __future__ import annotations

import contextlib
import re
import socket
import struct
from typing import NamedTuple

from net.netlink.sock_diag import IPV6_ONLY, LISTEN, MESSAGE_BYTES, NETLINK_SOCK_DIAG, UNCONNECTED, list_sockets
from net.netlink.socket import Netlink, Reply, attribute_map

_PROTOCOLS = {"tcp": (socket.IPPROTO_TCP, 1 << LISTEN), "udp": (socket.IPPROTO_UDP, 1 << UNCONNECTED)}
# Offsets in struct inet_diag_msg.
_PORT_OFFSET = 4
_ADDRESS_OFFSET = 8
_INODE_OFFSET = 68

LISTENERS_MAX = 256
_COUNTS = ("/proc/thread-self/net/sockstat", "/proc/thread-self/net/sockstat6")
_COUNTS_BYTES_MAX = 4096
_IN_USE = re.compile(rb"(?:TCP|UDP)6?: inuse (\d+)")


class Listener(NamedTuple):
    protocol: str  # "tcp" or "udp"
    address: str  # "0.0.0.0" and "::" are every address of their family
    port: int
    inode: int = 0  # the socket's inode; 0 if it belongs to the kernel
    takes_ipv4: bool = False  # an IPv6 socket that also accepts IPv4


def listening(protocol: str) -> set[Listener]:
    """Returns the listening "tcp" or "udp" sockets in the calling thread's namespace. Raises KernelError."""
    with Netlink(NETLINK_SOCK_DIAG) as netlink:
        return {_read(protocol, reply) for reply in list_sockets(netlink, *_PROTOCOLS[protocol])}


def socket_counts() -> list[bytes]:
    """Returns the TCP and UDP socket counts of the thread's namespace by family, or [] if unavailable.

    It is much cheaper than `listening`, whose result rarely changes unless these counts do.
    """
    counts: list[bytes] = []
    for path in _COUNTS:
        with contextlib.suppress(OSError), open(path, "rb", buffering=0) as file:  # noqa: PTH123 - once a second
            counts += _IN_USE.findall(file.read(_COUNTS_BYTES_MAX))
    return counts


def listeners(protocol: str) -> list[str]:
    """Returns up to LISTENERS_MAX results of `listening` as ADDRESS:PORT, with IPv6 addresses in brackets."""
    return sorted({endpoint_text(listener) for listener in listening(protocol)})[:LISTENERS_MAX]


def endpoint_text(listener: Listener) -> str:
    address = f"[{listener.address}]" if ":" in listener.address else listener.address
    return f"{address}:{listener.port}"


def _read(protocol: str, reply: Reply) -> Listener:
    body = reply.body
    family = reply.body[0]
    port: int = struct.unpack_from(">H", body, _PORT_OFFSET)[0]
    inode: int = struct.unpack_from("=I", body, _INODE_OFFSET)[0]
    length = 4 if family == socket.AF_INET else 16
    address = socket.inet_ntop(family, body[_ADDRESS_OFFSET : _ADDRESS_OFFSET + length])
    takes_ipv4 = address == "::" and attribute_map(body, MESSAGE_BYTES).get(IPV6_ONLY, b"\1")[0] == 0
    return Listener(protocol, address, port, inode, takes_ipv4)
