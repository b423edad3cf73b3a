"""Asks the kernel how it would route a packet (RTM_GETROUTE, like `ip route get`).

Unlike our own records, the answer reflects routing rules, other programs' routes and source address filters.
"""

from __future__ import annotations

import errno
import os
import socket
import struct
from dataclasses import dataclass

from net.errors import KernelError
from net.netlink.routes import GETROUTE
from net.netlink.socket import Netlink, Request, attribute, attribute_map, u32

_HEADER = struct.Struct("=BBBBBBBBI")
_DESTINATION = 1
_SOURCE = 2
_IN_DEVICE = 3
_OUT_DEVICE = 4
_GATEWAY = 5
_METRICS = 8
_TABLE = 15
_METRIC_MTU = 2
_KINDS = {6: "blackhole", 7: "unreachable", 8: "prohibited"}
_ERROR_MESSAGES = {
    errno.ENETUNREACH: "there is no route",
    errno.EHOSTUNREACH: "a route says that it is unreachable",
    errno.EACCES: "a route or rule prohibits it",
    errno.EXDEV: "the kernel drops it: its source address should come in by another interface (rp_filter)",
    # A blackhole, and what ip_route_input refuses as martian.
    errno.EINVAL: "the kernel drops it: a blackhole route or rule, or a source address that it does not believe",
}


@dataclass(frozen=True)
class Decision:
    """Describes where a packet would go. If it has no route, `device` is empty and `error` says why."""

    address: str
    device: str = ""
    gateway: str = ""
    mtu_bytes: int = 0  # the route's MTU; 0: the device's
    local: bool = False
    error: str = ""


def look_up(netlink: Netlink, address: str, source: str = "", in_device: str = "") -> Decision:
    """Returns the route to `address`, optionally for a packet from `source` that arrives on `in_device`."""
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    bits = 128 if family == socket.AF_INET6 else 32
    body = _HEADER.pack(family, bits, bits if source else 0, 0, 0, 0, 0, 0, 0)
    body += attribute(_DESTINATION, socket.inet_pton(family, address))
    if source:
        body += attribute(_SOURCE, socket.inet_pton(family, source))
    if in_device:
        try:
            body += u32(_IN_DEVICE, socket.if_nametoindex(in_device))
        except OSError:
            return Decision(address, error=f"the interface {in_device}, by which it would come in, is missing")
    try:
        reply = netlink.get(Request(GETROUTE, 0, body, f"look up the route to {address}"))
    except KernelError as error:
        return Decision(address, error=_ERROR_MESSAGES.get(error.code) or os.strerror(error.code))
    if reply is None:
        return Decision(address, error=_ERROR_MESSAGES[errno.ENETUNREACH])
    return _read(address, family, reply.body)


def _read(address: str, family: int, body: bytes) -> Decision:
    kind = _HEADER.unpack_from(body)[7]
    if kind in _KINDS:
        return Decision(address, error=f"a route says that it is {_KINDS[kind]}")
    fields = attribute_map(body, _HEADER.size)
    number = struct.unpack("=I", fields[_OUT_DEVICE])[0] if _OUT_DEVICE in fields else 0
    try:
        device = socket.if_indextoname(number) if number else ""
    except OSError:
        device = f"interface {number}"
    gateway = socket.inet_ntop(family, fields[_GATEWAY]) if _GATEWAY in fields else ""
    metrics = attribute_map(fields.get(_METRICS, b""))
    mtu = struct.unpack("=I", metrics[_METRIC_MTU])[0] if _METRIC_MTU in metrics else 0
    return Decision(address, device, gateway, mtu, local=kind == 2)
