"""The addresses of hosts, tasks and services, which the leader must not connect to for a tenant. Pure."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from ipaddress import IPv4Network, IPv6Network, ip_network

from daemon.state.leases import FLOATING_PREFIX
from proto import objects_pb2 as objects
from raft.store import Store
from raft.view import whole


def cluster_networks(store: Store) -> list[IPv4Network | IPv6Network]:
    networks = []
    for text in _cluster_addresses(whole(store)):
        with contextlib.suppress(ValueError):  # not set
            networks.append(ip_network(text, strict=False))
    return networks


def _cluster_addresses(store: Store) -> Iterator[str]:
    for cluster in store.table(objects.Cluster):
        yield from (cluster.network.host_pool, cluster.network.vip_pool, cluster.network.ipv6_prefix)
    for node in store.table(objects.Node):
        yield from (node.address, *node.description.addresses)
    for lease in store.table(objects.Lease).by("kind", objects.Lease.KIND_FLOATING_ADDRESS):
        yield lease.meta.name.removeprefix(FLOATING_PREFIX)
