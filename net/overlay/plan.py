"""Plans the links, routes, neighbours and rules with which a host reaches the others. Pure.

A connection that entered the cluster at another host has a mark with that host's unique number (its ordinal). A routing
rule sends the replies to that host's "return" table. A host's tunnel address is its address on the overlay.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from operator import attrgetter
from types import MappingProxyType
from typing import NamedTuple, Protocol, TypeVar

from net.addresses import GATEWAY_ADDRESS, ipv6_block_of, ipv6_of
from net.host_marks import MARK_MASK, TAG_MASK, host_mark
from net.ipv6_support import IPV6_MTU_BYTES_MIN
from net.model import DesiredNetwork, Host
from net.netlink.addresses import SCOPE_GLOBAL, SCOPE_LINK, Address
from net.netlink.links import CONF_NAMES, CONF_REVERSE_PATH_FILTER, LOOSE_FILTER
from net.netlink.routes import (
    ROUTE_UNICAST,
    ROUTE_UNREACHABLE,
    TABLE_MAIN,
    Forwarding,
    Neighbour,
    Route,
)
from net.netlink.rules import GOTO, LOOKUP, NOP, Rule
from net.netlink.tunnels import Link
from net.overlay.wireguard_plan import remote_address, routes_of

# The outer IP, UDP and VXLAN headers, and the inner Ethernet header (RFC 7348, section 5).
TUNNEL_OVERHEAD_BYTES = 50
TUNNEL_OVERHEAD_IPV6_BYTES = 70
RETURN_TABLE_FIRST = 0x46570000  # "FW" in ASCII; the return table of the host with ordinal N is this plus N
PREFERENCE_SKIP = 9000
PREFERENCE_RETURN = 9001
PREFERENCE_END = 9002
# A marked packet is matched against the rules one by one, so the rules of all but the first GROUP_HOSTS hosts are split
# into groups, and the packet jumps to its group. The groups come after the rules of the main and default tables, so
# that no jump takes an unmarked packet past another program's rules.
GROUP_HOSTS = 128
PREFERENCE_GROUPS = 40_000
_PREFERENCE_UNKNOWN_HOST = PREFERENCE_GROUPS + 65_536 // GROUP_HOSTS


@dataclass
class Overlay:
    """Holds all overlay objects except the device, as sets that can be compared with the kernel's."""

    addresses: set[Address] = field(default_factory=set)
    routes: set[Route] = field(default_factory=set)
    neighbours: set[Neighbour] = field(default_factory=set)
    forwardings: set[Forwarding] = field(default_factory=set)
    rules: set[Rule] = field(default_factory=set)

    def exchange(self, old: Overlay, new: Overlay) -> None:
        """Replaces the objects of `old` with those of `new`."""
        for name, items in vars(self).items():
            items -= getattr(old, name)
            items |= getattr(new, name)


_NO_PATH_MTUS: Mapping[str, int] = MappingProxyType({})


class HasKey(Protocol):
    @property
    def key(self) -> tuple[int, str]: ...


K = TypeVar("K", bound=HasKey)


class _Family(NamedTuple):
    """Converts the cluster's IPv4 addresses and blocks to one address family."""

    number: int
    everywhere: str
    address: Callable[[str], str]  # converts a cluster IPv4 address
    block: Callable[[str], str]  # converts a block or pool


def _families(ipv6_prefix: str) -> list[_Family]:
    families = [_Family(socket.AF_INET, "0.0.0.0/0", str, str)]
    if ipv6_prefix:
        address = partial(ipv6_of, ipv6_prefix)
        families.append(_Family(socket.AF_INET6, "::/0", address, partial(ipv6_block_of, ipv6_prefix)))
    return families


def overlay_of(
    desired: DesiredNetwork, device: int, wireguard: int = 0, path_mtus: Mapping[str, int] = _NO_PATH_MTUS
) -> Overlay:
    """Plans the overlay for the VXLAN device with index `device`.

    `wireguard` is the device below it if hosts encrypt. `path_mtus` has the MTU, by node id, of each path that cannot
    carry full-size packets.
    """
    overlay = overlay_of_hosts(desired, desired.hosts, device, path_mtus)
    overlay.addresses.add(Address(GATEWAY_ADDRESS, SCOPE_LINK, device))
    for family in _families(desired.config.ipv6_prefix):
        _add_local(overlay, desired, family, device)
        overlay.rules.update(_group_rules(last_group(desired), family))
    overlay.routes |= pool_guards(desired) | routes_of(desired, wireguard)
    return overlay


def pool_guards(desired: DesiredNetwork) -> set[Route]:
    """Returns the routes that keep packets for the cluster's addresses off the default route."""
    pools = (family.block(desired.config.host_pool) for family in _families(desired.config.ipv6_prefix))
    return {Route(TABLE_MAIN, pool, ROUTE_UNREACHABLE, "", 0, "") for pool in pools}


def overlay_of_hosts(
    desired: DesiredNetwork, hosts: Iterable[Host], device: int, path_mtus: Mapping[str, int]
) -> Overlay:
    """Returns the part of `overlay_of` that is specific to these hosts."""
    overlay = Overlay()
    others = [host for host in hosts if host.node_id != desired.local.node_id]
    for family in _families(desired.config.ipv6_prefix):
        source = family.address(desired.local.tunnel_address)
        for host in others:
            _add_host(overlay, host, source, family, device, path_mtus.get(host.node_id, 0))
    overlay.forwardings = {Forwarding(device, host.tunnel_mac, remote_address(desired, host)) for host in others}
    return overlay


def last_group(desired: DesiredNetwork) -> int:
    """Returns the number of the last group of routing rules that the hosts need."""
    return max(map(attrgetter("ordinal"), desired.hosts), default=0) // GROUP_HOSTS


def _group_rules(last: int, family: _Family) -> Iterator[Rule]:
    for group in range(1, last + 1):
        mark = host_mark(group * GROUP_HOSTS)
        mask = MARK_MASK & -GROUP_HOSTS
        yield Rule(PREFERENCE_RETURN, mark, mask, GOTO, 0, PREFERENCE_GROUPS + group, family.number)
    if last:
        yield Rule(_PREFERENCE_UNKNOWN_HOST, host_mark(0), TAG_MASK, LOOKUP, TABLE_MAIN, 0, family.number)


def _add_local(overlay: Overlay, desired: DesiredNetwork, family: _Family, device: int) -> None:
    config = desired.config
    local = desired.local
    source = family.address(local.tunnel_address)
    overlay.addresses.add(Address(source, SCOPE_GLOBAL, device))
    overlay.routes |= {
        Route(TABLE_MAIN, family.block(config.vip_pool), ROUTE_UNICAST, "", device, source),
        Route(TABLE_MAIN, family.block(local.block), ROUTE_UNREACHABLE, "", 0, ""),
    }
    # One rule lets packets without our mark skip the list of hosts.
    overlay.rules |= {
        Rule(PREFERENCE_SKIP, 0, TAG_MASK, GOTO, 0, PREFERENCE_END, family.number),
        Rule(PREFERENCE_END, 0, 0, NOP, 0, 0, family.number),
    }


def _add_host(overlay: Overlay, host: Host, source: str, family: _Family, device: int, path_mtu: int) -> None:
    tunnel = family.address(host.tunnel_address)
    table = RETURN_TABLE_FIRST + host.ordinal
    too_small = family.number == socket.AF_INET6 and 0 < path_mtu < IPV6_MTU_BYTES_MIN
    mtu = IPV6_MTU_BYTES_MIN if too_small else path_mtu
    if too_small:  # large packets would vanish; a client that is refused at once falls back to IPv4
        overlay.routes.add(Route(TABLE_MAIN, family.block(host.block), ROUTE_UNREACHABLE, "", 0, ""))
    else:
        overlay.routes.add(Route(TABLE_MAIN, family.block(host.block), ROUTE_UNICAST, tunnel, device, source, mtu))
    overlay.routes.add(Route(table, family.everywhere, ROUTE_UNICAST, tunnel, device, "", mtu))
    overlay.neighbours.add(Neighbour(device, tunnel, host.tunnel_mac))
    group = host.ordinal // GROUP_HOSTS
    preference = PREFERENCE_GROUPS + group if group else PREFERENCE_RETURN
    overlay.rules.add(Rule(preference, host_mark(host.ordinal), MARK_MASK, LOOKUP, table, 0, family.number))


def mtu_bytes(configured: int, underlay: int, address: str) -> int:
    """Returns the MTU of the VXLAN device and of every task. `address` is the host's underlay address."""
    overhead = TUNNEL_OVERHEAD_IPV6_BYTES if ":" in address else TUNNEL_OVERHEAD_BYTES
    return configured or max(576, underlay - overhead)


def tunnel_differences(
    link: Link, vxlan_id: int, port: int, local: str, mac: str, settings: dict[int, int], mtu: int
) -> tuple[list[str], list[str]]:
    """Describes the differences that require recreating the device, and those that can be fixed in place."""
    needs_recreation = []
    if link.kind != "vxlan":
        needs_recreation.append(f"it is of kind {link.kind or 'unknown'}")
    elif (link.vxlan_id, link.vxlan_port) != (vxlan_id, port) or not may_change_local(link.vxlan_local, local):
        needs_recreation.append(f"it has id {link.vxlan_id}, port {link.vxlan_port}, local address {link.vxlan_local}")
    elif link.vxlan_learning:
        needs_recreation.append("it learns addresses")
    fixable = []
    if not link.up:
        fixable.append("it is down")
    if not needs_recreation and link.vxlan_local != local:
        fixable.append(f"its local address is {link.vxlan_local or 'any'}")
    if link.mac != mac:
        fixable.append(f"its MAC is {link.mac}")
    if link.mtu_bytes != mtu:
        fixable.append(f"its MTU is {link.mtu_bytes}")
    for number, value in settings.items():
        current = link.settings.get(number)
        if current != value and (number, current) != (CONF_REVERSE_PATH_FILTER, LOOSE_FILTER):
            fixable.append(f"{CONF_NAMES[number]} is {current}")
    return needs_recreation, fixable


def may_change_local(current: str, wanted: str) -> bool:
    """Returns whether the addresses may share a family, which a device cannot change. An empty one may be either."""
    return not current or not wanted or (":" in current) == (":" in wanted)


def plan_replacements(desired: set[K], observed: Iterable[K]) -> tuple[list[K], list[K]]:
    """Returns the items to remove and those to write. One replaced under the same key needs no removal."""
    current = set(observed)
    write = desired - current
    keys = {item.key for item in write}
    return [item for item in current - desired if item.key not in keys], list(write)
