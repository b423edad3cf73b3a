"""Lists the host's networks outside the cluster, which address pools must not overlap."""

from __future__ import annotations

import ipaddress
import socket
import struct
from typing import NamedTuple

from net.netlink.routes import GETROUTE, PROTOCOL, ROUTE_UNICAST, unpack_address
from net.netlink.socket import NETLINK_ROUTE, Netlink, Reply, Request, attribute_map

_HEADER = struct.Struct("=BBBBBBBBI")
_DESTINATION = 1
_DEVICE = 4
_MULTIPATH = 9
_DEFAULT_BITS_MAX = 1  # VPNs write their default route as two halves
NETWORKS_MAX = 256


class HostNetwork(NamedTuple):
    cidr: str
    device: str  # empty if the route has no single device


def host_networks(interface_prefix: str) -> list[HostNetwork]:
    """Returns up to NETWORKS_MAX IPv4 route destinations from all tables, largest first.

    Omits default routes and routes through our interfaces, whose names start with `interface_prefix`. Raises
    KernelError.
    """
    with Netlink(NETLINK_ROUTE) as netlink:
        replies = netlink.dump(Request(GETROUTE, 0, _HEADER.pack(socket.AF_INET, *[0] * 8), "list routes"))
    own_prefixes = tuple(f"{interface_prefix}{kind}" for kind in "txw")
    networks = {
        network
        for network in map(_read, replies)
        if network is not None and not network.device.startswith(own_prefixes)
    }
    ranked = sorted(networks, key=lambda network: (int(network.cidr.split("/")[1]), network))
    return ranked[:NETWORKS_MAX]


def _read(reply: Reply) -> HostNetwork | None:
    family, bits, _, _, _, protocol, _, kind, _ = _HEADER.unpack_from(reply.body)
    if family != socket.AF_INET or kind != ROUTE_UNICAST or protocol == PROTOCOL or bits <= _DEFAULT_BITS_MAX:
        return None
    fields = attribute_map(reply.body, _HEADER.size)
    address = unpack_address(fields[_DESTINATION])
    if ipaddress.ip_address(address).is_link_local or ipaddress.ip_address(address).is_loopback:
        return None
    device = ""
    if _DEVICE in fields:
        try:
            device = socket.if_indextoname(struct.unpack("=I", fields[_DEVICE])[0])
        except OSError:
            return None  # the device was just removed
    return HostNetwork(f"{address}/{bits}", device)
