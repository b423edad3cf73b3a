"""Encodes and decodes routes, neighbours and FDB entries without pyroute2, since there can be thousands.

Formats: the kernel's `include/uapi/linux/{rtnetlink,neighbour}.h`. Decoding returns the same tuples that encoding
takes, so that planners can compare them with set operations.
"""

from __future__ import annotations

import socket
import struct
from typing import NamedTuple

from net.netlink.pyroute2 import rt_type, rtnl
from net.netlink.socket import (
    NLM_F_CREATE,
    NLM_F_REPLACE,
    Reply,
    Request,
    attribute,
    attribute_map,
    nest,
    u32,
)

# Marks routes and rules as ours (an unassigned number; /etc/iproute2/rt_protos may name it).
PROTOCOL = 77

ROUTE_UNICAST: int = rt_type["unicast"]
ROUTE_UNREACHABLE: int = rt_type["unreachable"]
TABLE_MAIN = 254
TABLE_LOCAL = 255

NEWROUTE = rtnl.RTM_NEWROUTE
DELROUTE = rtnl.RTM_DELROUTE
GETROUTE = rtnl.RTM_GETROUTE

NEWNEIGHBOUR = rtnl.RTM_NEWNEIGH
DELNEIGHBOUR = rtnl.RTM_DELNEIGH
GETNEIGHBOUR = rtnl.RTM_GETNEIGH

_SCOPE_GLOBAL = 0
_SCOPE_LINK = 253
_NEIGHBOUR_PERMANENT = 0x80
_NEIGHBOUR_SELF = 0x02
_ONLINK = 4
_METRICS = 8
_METRIC_MTU = 2
_METRIC_SEGMENT = 8
_FAMILY_BRIDGE = 7
_UNSPECIFIED_ADDRESS = {socket.AF_INET: "0.0.0.0", socket.AF_INET6: "::"}  # noqa: S104 - as a destination
_ROUTE_HEADER = struct.Struct("=BBBBBBBBI")
_NEIGHBOUR_HEADER = struct.Struct("=BBHiHBB")


class Route(NamedTuple):
    """Describes one of our routes. `gateway` and `source` may be empty, and `device` is 0 if it is unreachable."""

    table: int
    destination: str  # CIDR
    kind: int
    gateway: str
    device: int
    source: str
    mtu_bytes: int = 0  # 0: the device's
    segment_bytes: int = 0  # the advertised TCP MSS; 0: derived from the MTU; `read_route` ignores it

    @property
    def key(self) -> tuple[int, str]:
        return self.table, self.destination


class Neighbour(NamedTuple):
    """Describes a permanent neighbour: `address` is reached at `mac`."""

    device: int
    address: str
    mac: str

    @property
    def key(self) -> tuple[int, str]:
        return self.device, self.address


class Forwarding(NamedTuple):
    """Describes a static FDB entry of a VXLAN device: frames to `mac` go to the host at `address`."""

    device: int
    mac: str
    address: str

    @property
    def key(self) -> tuple[int, str]:
        return self.device, self.mac


def pack_mac(mac: str) -> bytes:
    return bytes.fromhex(mac.replace(":", ""))


def pack_address(address: str) -> bytes:
    """Returns the 4 bytes of an IPv4 address, or the 16 of an IPv6 address."""
    return socket.inet_pton(socket.AF_INET6, address) if ":" in address else socket.inet_aton(address)


def unpack_address(packed: bytes) -> str:
    return socket.inet_ntoa(packed) if len(packed) == 4 else socket.inet_ntop(socket.AF_INET6, packed)


def family_of(address: str) -> socket.AddressFamily:
    """Returns the family of an address or a CIDR."""
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def _route_body(item: Route) -> bytes:
    destination, length = item.destination.split("/")
    family = family_of(destination)
    # IPv6 routes have no scope.
    is_link_scope = item.kind == ROUTE_UNICAST and not item.gateway and family == socket.AF_INET
    flags = _ONLINK if item.gateway else 0
    scope = _SCOPE_LINK if is_link_scope else _SCOPE_GLOBAL
    body = _ROUTE_HEADER.pack(family, int(length), 0, 0, min(item.table, 252), PROTOCOL, scope, item.kind, flags)
    body += u32(15, item.table)
    if length != "0":
        body += attribute(1, pack_address(destination))
    if item.gateway:
        body += attribute(5, pack_address(item.gateway))
    if item.device:
        body += u32(4, item.device)
    if item.source:
        body += attribute(7, pack_address(item.source))
    if item.mtu_bytes or item.segment_bytes:
        metrics = ((_METRIC_MTU, item.mtu_bytes), (_METRIC_SEGMENT, item.segment_bytes))
        body += nest(_METRICS, *(u32(kind, value) for kind, value in metrics if value))
    return body


def new_route(item: Route) -> Request:
    via = f" via {item.gateway}" if item.gateway else ""
    return Request(
        NEWROUTE,
        NLM_F_CREATE | NLM_F_REPLACE,
        _route_body(item),
        f"add route {item.destination}{via} in table {item.table}",
    )


def delete_route(item: Route) -> Request:
    return Request(DELROUTE, 0, _route_body(item), f"remove route {item.destination} from table {item.table}")


def list_routes(family: socket.AddressFamily) -> Request:
    """Builds a request to list our routes in all tables. Older kernels return other routes too."""
    header = _ROUTE_HEADER.pack(family, 0, 0, 0, 0, PROTOCOL, 0, 0, 0)
    return Request(GETROUTE, 0, header, "list routes")


def is_to_one_address(reply: Reply) -> bool:
    """Returns whether the reply is a /32 or /128 route. Much faster than `read_route`."""
    return reply.body[1] == (32 if reply.body[0] == socket.AF_INET else 128)


def read_route(reply: Reply) -> Route | None:
    family, length, _, _, table, protocol, _, kind, _ = _ROUTE_HEADER.unpack_from(reply.body)
    if family not in _UNSPECIFIED_ADDRESS or protocol != PROTOCOL:
        return None
    fields = attribute_map(reply.body, 12)
    if 15 in fields:
        table = struct.unpack("=I", fields[15])[0]
    destination = unpack_address(fields[1]) if 1 in fields else _UNSPECIFIED_ADDRESS[family]
    gateway = unpack_address(fields[5]) if 5 in fields else ""
    # IPv6 reports the loopback as the device of unreachable routes.
    device = struct.unpack("=I", fields[4])[0] if 4 in fields and kind == ROUTE_UNICAST else 0
    source = unpack_address(fields[7]) if 7 in fields else ""
    mtu = attribute_map(fields.get(_METRICS, b"")).get(_METRIC_MTU)
    mtu_bytes = struct.unpack("=I", mtu)[0] if mtu else 0
    return Route(table, f"{destination}/{length}", kind, gateway, device, source, mtu_bytes)


def new_neighbour(item: Neighbour) -> Request:
    body = _NEIGHBOUR_HEADER.pack(family_of(item.address), 0, 0, item.device, _NEIGHBOUR_PERMANENT, 0, 0)
    body += attribute(1, pack_address(item.address)) + attribute(2, pack_mac(item.mac))
    return Request(NEWNEIGHBOUR, NLM_F_CREATE | NLM_F_REPLACE, body, f"add neighbour {item.address} at {item.mac}")


def delete_neighbour(item: Neighbour) -> Request:
    body = _NEIGHBOUR_HEADER.pack(family_of(item.address), 0, 0, item.device, 0, 0, 0)
    body += attribute(1, pack_address(item.address))
    return Request(DELNEIGHBOUR, 0, body, f"remove neighbour {item.address}")


def list_neighbours(device: int) -> Request:
    """Builds a request to list a device's neighbours of all families."""
    header = _NEIGHBOUR_HEADER.pack(socket.AF_UNSPEC, 0, 0, 0, 0, 0, 0)
    return Request(GETNEIGHBOUR, 0, header + u32(8, device), "list neighbours")


def read_neighbour(reply: Reply) -> Neighbour | None:
    family, _, _, device, state, _, _ = _NEIGHBOUR_HEADER.unpack_from(reply.body)
    fields = attribute_map(reply.body, 12)
    if family not in _UNSPECIFIED_ADDRESS or not state & _NEIGHBOUR_PERMANENT or 1 not in fields or 2 not in fields:
        return None
    return Neighbour(device, unpack_address(fields[1]), fields[2].hex(":"))


def new_forwarding(item: Forwarding) -> Request:
    body = _NEIGHBOUR_HEADER.pack(_FAMILY_BRIDGE, 0, 0, item.device, _NEIGHBOUR_PERMANENT, _NEIGHBOUR_SELF, 0)
    body += attribute(1, pack_address(item.address)) + attribute(2, pack_mac(item.mac))
    description = f"add FDB entry {item.mac} to host {item.address}"
    return Request(NEWNEIGHBOUR, NLM_F_CREATE | NLM_F_REPLACE, body, description)


def delete_forwarding(item: Forwarding) -> Request:
    body = _NEIGHBOUR_HEADER.pack(_FAMILY_BRIDGE, 0, 0, item.device, 0, _NEIGHBOUR_SELF, 0)
    body += attribute(1, pack_address(item.address)) + attribute(2, pack_mac(item.mac))
    return Request(DELNEIGHBOUR, 0, body, f"remove FDB entry {item.mac}")


def list_forwardings(device: int) -> Request:
    header = _NEIGHBOUR_HEADER.pack(_FAMILY_BRIDGE, 0, 0, device, 0, 0, 0)
    return Request(GETNEIGHBOUR, 0, header, "list FDB entries")


def read_forwarding(reply: Reply) -> Forwarding | None:
    family, _, _, device, _, _, _ = _NEIGHBOUR_HEADER.unpack_from(reply.body)
    fields = attribute_map(reply.body, 12)
    if family != _FAMILY_BRIDGE or 2 not in fields:
        return None
    address = unpack_address(fields[1]) if len(fields.get(1, b"")) in (4, 16) else ""
    return Forwarding(device, fields[2].hex(":"), address)
