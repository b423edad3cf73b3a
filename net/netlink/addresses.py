"""Encodes and decodes interface addresses without pyroute2, since every task's interface has some.

Formats: the kernel's `include/uapi/linux/if_addr.h`.
"""

from __future__ import annotations

import socket
import struct
from typing import NamedTuple

from net.netlink import links, tunnels
from net.netlink.pyroute2 import rtnl
from net.netlink.routes import family_of, pack_address, unpack_address
from net.netlink.socket import NLM_F_CREATE, NLM_F_REPLACE, Netlink, Reply, Request, attribute, attribute_map

SCOPE_GLOBAL: int = rtnl.rt_scope["universe"]
SCOPE_LINK: int = rtnl.rt_scope["link"]

_HEADER = struct.Struct("=BBBBI")
_IFA_ADDRESS = 1
_IFA_LOCAL = 2
_IFA_CACHEINFO = 6
_DEPRECATED = struct.pack("=IIII", 0, 0xFFFFFFFF, 0, 0)  # preferred lifetime 0, valid lifetime infinite
# No duplicate address detection, which would keep an IPv6 address from being used for a second (RFC 4862, 5.4).
_IFA_F_NODAD = 0x02


class Address(NamedTuple):
    """Describes an address on an interface. Ours are all /32 or /128."""

    address: str
    scope: int
    device: int
    prefix_bits: int = 0  # 0: the full length


def new_address(item: Address, deprecated: bool = False) -> Request:
    """Builds a request to add an address.

    A deprecated address works, but glibc then sorts destinations of its family last (RFC 6724, rule 3).
    """
    packed = pack_address(item.address)
    body = _header(item, _IFA_F_NODAD if len(packed) == 16 else 0)
    body += attribute(_IFA_LOCAL, packed) + attribute(_IFA_ADDRESS, packed)
    body += attribute(_IFA_CACHEINFO, _DEPRECATED) if deprecated else b""
    return Request(rtnl.RTM_NEWADDR, NLM_F_CREATE | NLM_F_REPLACE, body, f"add address {item.address}")


def delete_address(item: Address) -> Request:
    # The kernel requires the prefix length to match.
    packed = pack_address(item.address)
    body = _header(item, 0) + attribute(_IFA_LOCAL, packed) + attribute(_IFA_ADDRESS, packed)
    return Request(rtnl.RTM_DELADDR, 0, body, f"remove address {item.address}")


def list_addresses(device: int = 0) -> Request:
    """Builds a request to list addresses of all families, optionally of one device (kernel 4.20)."""
    return Request(rtnl.RTM_GETADDR, 0, _HEADER.pack(socket.AF_UNSPEC, 0, 0, 0, device), "list addresses")


def read_address(reply: Reply) -> Address | None:
    """Decodes an address. Returns None unless it is IPv4 or IPv6."""
    family, bits, _, scope, device = _HEADER.unpack_from(reply.body)
    if family not in (socket.AF_INET, socket.AF_INET6):
        return None
    fields = attribute_map(reply.body, _HEADER.size)
    local = fields.get(_IFA_LOCAL) or fields.get(_IFA_ADDRESS)
    return Address(unpack_address(local), scope, device, bits % (8 * len(local))) if local else None


def _header(item: Address, flags: int) -> bytes:
    family = family_of(item.address)
    bits = item.prefix_bits or (32 if family == socket.AF_INET else 128)
    return _HEADER.pack(family, bits, flags, item.scope, item.device)


def mtu_bytes_at(netlink: Netlink, address: str) -> int:
    """Returns the MTU of the interface with this address, or 0 if there is none."""
    for reply in netlink.dump(list_addresses()):
        entry = read_address(reply)
        if entry is not None and entry.address == address:
            link = netlink.get(links.get_link_by_index(entry.device))
            if link is not None:
                return min(tunnels.read_link(link).mtu_bytes, 65535)
    return 0
