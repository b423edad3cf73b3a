"""Finds address pools that are free on a host, and the networks that a pool would make unreachable. Does no I/O.

The "host pool" is the range from which each host gets a block of addresses for its tasks. The "VIP pool" has the
virtual IP addresses of services.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from ipaddress import IPv4Network
from typing import Protocol

from daemon.node.errors import Kind, Refused

HOST_POOL = "10.112.0.0/13"
VIP_POOL = "10.120.0.0/16"
# The default comes first. Kubernetes' usual ranges (10.96.0.0/12 and 10.244.0.0/16) come late, because they may be in
# use although the host has no route to them.
_SECOND_OCTETS = (112, 176, 192, 208, 160, 144, 128, 80, 64, 48, 32, 16, 224, 0, 96, 240)
CANDIDATES = (
    *((IPv4Network(f"10.{octet}.0.0/13"), IPv4Network(f"10.{octet + 8}.0.0/16")) for octet in _SECOND_OCTETS),
    (IPv4Network("172.24.0.0/13"), IPv4Network("172.16.0.0/16")),
    (IPv4Network("172.16.0.0/13"), IPv4Network("172.31.0.0/16")),
    *((IPv4Network(f"100.{octet}.0.0/13"), IPv4Network(f"100.{octet + 8}.0.0/16")) for octet in (96, 112, 80, 64)),
)


class RoutedNetwork(Protocol):
    """Describes a network that a host has a route to, and the route's interface."""

    @property
    def cidr(self) -> str: ...
    @property
    def device(self) -> str: ...


def free_pools(host_pool: str, vip_pool: str, routes: Collection[RoutedNetwork], address: str) -> tuple[str, str]:
    """Returns (host pool, VIP pool), filling in each empty one with the first free candidate.

    A candidate is free if it overlaps neither a route of the host nor its address. Raises Refused if none is.
    """
    used_networks = [IPv4Network(network.cidr) for network in routes]
    if ":" not in address:
        used_networks.append(IPv4Network(address))
    used_networks += [IPv4Network(pool) for pool in (host_pool, vip_pool) if pool]
    for host, vip in CANDIDATES:
        new_pools = ([] if host_pool else [host]) + ([] if vip_pool else [vip])
        if not any(pool.overlaps(other) for pool in new_pools for other in used_networks):
            return host_pool or str(host), vip_pool or str(vip)
    raise Refused(
        "this host has routes to all private networks that Fairway would take for tasks and services: name two that "
        "nobody uses, with --address-pool and --vip-pool",
        Kind.NOT_POSSIBLE,
    )


def cut_off(pools: Collection[str], routes: Collection[RoutedNetwork]) -> Iterator[tuple[RoutedNetwork, str]]:
    """Yields (network, pool) for each network inside a pool, which the host could no longer reach."""
    for network, pool in _overlapping_routes(pools, routes):
        if IPv4Network(network.cidr).subnet_of(pool):
            yield network, str(pool)


def partly_hidden(pools: Collection[str], routes: Collection[RoutedNetwork]) -> Iterator[tuple[RoutedNetwork, str]]:
    """Yields (network, pool) for each network larger than a pool, part of which the pool would make unreachable."""
    for network, pool in _overlapping_routes(pools, routes):
        if not IPv4Network(network.cidr).subnet_of(pool):
            yield network, str(pool)


def network_text(network: RoutedNetwork) -> str:
    """Formats a network as in "10.1.0.0/16 (eth1)"."""
    return f"{network.cidr} ({network.device})" if network.device else network.cidr


def _overlapping_routes(
    pools: Collection[str], routes: Collection[RoutedNetwork]
) -> Iterator[tuple[RoutedNetwork, IPv4Network]]:
    pool_networks = [IPv4Network(pool) for pool in pools if pool]
    for route in routes:
        network = IPv4Network(route.cidr)
        for pool in pool_networks:
            if network.overlaps(pool):
                yield route, pool
                break
