"""At which addresses and ports a namespace is listened on (sock_diag(7); include/uapi/linux/inet_diag.h)."""

from __future__ import annotations

import contextlib
import re
import socket
import struct
from typing import NamedTuple

from net.netlink.sock_diag import IPV6_ONLY, LISTEN, MESSAGE_BYTES, NETLINK_SOCK_DIAG, UNCONNECTED, list_sockets
from net.netlink.socket import Netlink, Reply, attribute_map

_PROTOCOLS = {"tcp": (socket.IPPROTO_TCP, 1 << LISTEN), "udp": (socket.IPPROTO_UDP, 1 << UNCONNECTED)}
_PORT_OFFSET, _ADDRESS_OFFSET, _INODE_OFFSET = 4, 8, 68  # of struct inet_diag_msg
LISTENERS_MAX = 256
_COUNTS = ("/proc/thread-self/net/sockstat", "/proc/thread-self/net/sockstat6")
_COUNTS_BYTES_MAX = 4096
_IN_USE = re.compile(rb"(?:TCP|UDP)6?: inuse (\d+)")


class Listener(NamedTuple):
    protocol: str  # "tcp" or "udp"
    address: str  # "0.0.0.0" and "::" are every address of their family
    port: int
    inode: int = 0  # of the socket; 0: the kernel's own
    takes_ipv4: bool = False  # an IPv6 socket that IPv4 comes to as well


def listening(protocol: str) -> set[Listener]:
    """Every listening socket in the namespace of the calling thread.

    Raises KernelError where the kernel does not tell; the protocol is "tcp" or "udp".
    """
    with Netlink(NETLINK_SOCK_DIAG) as netlink:
        return {_read(protocol, answer) for answer in list_sockets(netlink, *_PROTOCOLS[protocol])}


def socket_counts() -> list[bytes]:
    """How many TCP and UDP sockets the calling thread's namespace has in use, by family; empty where the kernel does
    not tell. Much cheaper than `listening`, whose answer seldom changes without this one."""
    counts: list[bytes] = []
    for path in _COUNTS:
        with contextlib.suppress(OSError), open(path, "rb", buffering=0) as file:  # noqa: PTH123 - once a second
            counts += _IN_USE.findall(file.read(_COUNTS_BYTES_MAX))
    return counts


def listeners(protocol: str) -> list[str]:
    """ "ADDRESS:PORT" of every listening socket, v6 in brackets, at most LISTENERS_MAX; see `listening`."""
    return sorted({endpoint_text(each) for each in listening(protocol)})[:LISTENERS_MAX]


def endpoint_text(listener: Listener) -> str:
    address = f"[{listener.address}]" if ":" in listener.address else listener.address
    return f"{address}:{listener.port}"


def _read(protocol: str, answer: Reply) -> Listener:
    body, family = answer.body, answer.body[0]
    port: int = struct.unpack_from(">H", body, _PORT_OFFSET)[0]
    inode: int = struct.unpack_from("=I", body, _INODE_OFFSET)[0]
    length = 4 if family == socket.AF_INET else 16
    address = socket.inet_ntop(family, body[_ADDRESS_OFFSET : _ADDRESS_OFFSET + length])
    takes_ipv4 = address == "::" and attribute_map(body, MESSAGE_BYTES).get(IPV6_ONLY, b"\1")[0] == 0
    return Listener(protocol, address, port, inode, takes_ipv4)
