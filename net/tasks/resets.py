"""Resets the connections of a task's clients from within its network namespace (SOCK_DESTROY of sock_diag(7)).

Both ends notice, so the server also ends the sessions of clients whose host has already forgotten the connection.
Formats: the kernel's `include/uapi/linux/inet_diag.h`.
"""

from __future__ import annotations

import errno
import ipaddress
import socket
import struct
from collections.abc import Collection
from pathlib import Path

from net.errors import NetworkError
from net.netlink.namespaces import within_namespace
from net.netlink.sock_diag import DESTROY, ESTABLISHED, LISTEN, NETLINK_SOCK_DIAG, REQUEST, list_sockets
from net.netlink.socket import Netlink, Request

_MESSAGE = struct.Struct("=BBxx48s")  # the start of inet_diag_msg: family, state, and the socket's id
_PORT, _PEER = slice(0, 2), slice(20, 36)  # within the id


def reset_clients(process_id: int, spared: Collection[str]) -> int:
    """Resets the connections to ports that the namespace listens on, except those from the loopback and from the
    `spared` addresses. Returns their number. Blocks; raises NetworkError."""
    try:
        netlink = within_namespace(Path(f"/proc/{process_id}/ns/net"), lambda: Netlink(NETLINK_SOCK_DIAG))
    except OSError as error:
        raise NetworkError(f"enter the network namespace of process {process_id}: {error.strerror}") from error
    with netlink:
        listed = list_sockets(netlink, socket.IPPROTO_TCP, 1 << ESTABLISHED | 1 << LISTEN)
        found = [_MESSAGE.unpack_from(each.body) for each in listed]
        ports = {identity[_PORT] for _, state, identity in found if state == LISTEN}
        requests = [
            Request(DESTROY, 0, REQUEST.pack(family, socket.IPPROTO_TCP, 0, identity), "reset a connection")
            for family, state, identity in found
            if state == ESTABLISHED and identity[_PORT] in ports and _is_client(family, identity[_PEER], spared)
        ]
        for _, refusal in netlink.execute_all(requests):
            if refusal.code not in (errno.ENOENT, errno.ESTALE):  # some have just ended by themselves
                raise refusal
    return len(requests)


def _is_client(family: int, packed: bytes, spared: Collection[str]) -> bool:
    address = ipaddress.ip_address(packed[:4] if family == socket.AF_INET else packed)
    address = getattr(address, "ipv4_mapped", None) or address
    return not address.is_loopback and str(address) not in spared
