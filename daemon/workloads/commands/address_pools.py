"""Grows the cluster's address pools. Pure.

A pool grows to a network that contains it, so that no address in use changes and hosts still match it by one prefix.
The *host pool* provides each host's block of task addresses, and the *VIP pool* the virtual IPs of services. The host
pool may grow to enclose the VIP pool, as the default host pool does when it first grows; no host gets a block inside
the VIP pool.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from copy import deepcopy
from ipaddress import IPv4Network, ip_network

from daemon.node.errors import Kind, Refused
from daemon.node.identity.address_pools import RoutedNetwork, network_text
from daemon.node.identity.network_settings import read_pool
from daemon.state.allocator import FLOATING_PREFIX, block_count
from daemon.state.draft import Draft
from daemon.state.level import require_level
from proto import objects_pb2 as objects
from proto.address_pools_pb2 import GrowPoolsReply, GrowPoolsRequest
from proto.rules.levels import MONITORING_LEVEL
from proto.rules.paths import INNER_POOL
from raft.store import Store
from spec.formatting import names_text

_PRIVATE = tuple(map(IPv4Network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10")))


def grown(store: Store, request: GrowPoolsRequest) -> objects.Cluster:
    """Returns the cluster with the new pools. Raises Refused if they conflict with anything in the store."""
    require_level(store, MONITORING_LEVEL, "larger address pools")
    cluster = deepcopy(next(iter(store.table(objects.Cluster))))
    settings = cluster.network
    host_pool = _larger_pool("host pool", settings.host_pool, request.host_pool)
    vip_pool = _larger_pool("VIP pool", settings.vip_pool, request.vip_pool)
    if host_pool.subnet_of(vip_pool):
        raise Refused(f"the VIP pool {vip_pool} would contain the host pool {host_pool}")
    for node in store.table(objects.Node):
        if node.network.block and IPv4Network(node.network.block).overlaps(vip_pool):
            raise Refused(
                f"{vip_pool} contains {node.network.block}, the block of host {node.meta.name}", Kind.CONFLICT
            )
    for text, description in _addresses_in_use(store, settings):
        if pool := _newly_covering(text, settings, [host_pool, vip_pool]):
            raise Refused(f"{pool} would contain {text}, {description}", Kind.CONFLICT)
    settings.host_pool = str(host_pool)
    settings.vip_pool = str(vip_pool)
    return cluster


def plan_grow_pools(
    draft: Draft, request: GrowPoolsRequest, routes_by_node: Mapping[str, Sequence[RoutedNetwork]]
) -> GrowPoolsReply:
    """Grows the pools. Raises Refused.

    `routes_by_node` holds the routed networks of each host that answered, by node id.
    """
    before = next(iter(draft.store.table(objects.Cluster)))
    after = grown(draft.store, request)
    reply = GrowPoolsReply(network=after.network, host_count_max=block_count(after.network))
    if after == before:
        return reply
    pools = [IPv4Network(cidr) for cidr in (after.network.host_pool, after.network.vip_pool)]
    grown_pools = [pool for pool in pools if str(pool) not in (before.network.host_pool, before.network.vip_pool)]
    unanswered_hosts: list[str] = []
    cut_off: dict[str, list[str]] = {}  # host names, by the network's description
    partly_hidden: dict[str, list[str]] = {}
    for node in sorted(draft.store.table(objects.Node), key=lambda node: node.meta.name):
        if node.meta.id not in routes_by_node:
            unanswered_hosts.append(node.meta.name)
        for network in routes_by_node.get(node.meta.id, ()):
            if _newly_covering(network.cidr, before.network, grown_pools):
                cut_off.setdefault(network_text(network), []).append(node.meta.name)
            elif any(pool.subnet_of(IPv4Network(network.cidr)) for pool in grown_pools):
                partly_hidden.setdefault(network_text(network), []).append(node.meta.name)
    problems = [f"{names_text(names, 'hosts')} would be cut off from {cidr}" for cidr, names in cut_off.items()]
    if unanswered_hosts:
        problems.append(f"the routes of {names_text(unanswered_hosts, 'hosts')} are not known, for lack of an answer")
    if problems and not request.force:
        raise Refused(f"{'; '.join(problems)}; --force grows the pool all the same", Kind.CONFLICT)
    reply.warnings.extend(problems)
    reply.warnings.extend(
        f"the part of {cidr} that lies in the pool is out of reach for {names_text(names, 'hosts')} now"
        for cidr, names in partly_hidden.items()
    )
    draft.update(after)
    return reply


def _larger_pool(label: str, current_cidr: str, requested_cidr: str) -> IPv4Network:
    before = IPv4Network(current_cidr)
    after = read_pool(label, requested_cidr) if requested_cidr else before
    if not before.subnet_of(after):
        raise Refused(f"the {label} {before} can only grow to a network that contains it, such as {before.supernet()}")
    if _is_private(before) and not _is_private(after):
        raise Refused(f"{after} contains public addresses, which no host or task would reach any more")
    return after


def _is_private(pool: IPv4Network) -> bool:
    return any(pool.subnet_of(cidr) for cidr in _PRIVATE)


def _newly_covering(text: str, before: objects.NetworkSettings, pools: list[IPv4Network]) -> IPv4Network | None:
    """Returns the pool that contains this address or network, unless an old pool already did."""
    network = ip_network(text, strict=False)
    if not isinstance(network, IPv4Network):
        return None
    if any(network.subnet_of(IPv4Network(cidr)) for cidr in (before.host_pool, before.vip_pool)):
        return None
    return next((pool for pool in pools if network.subnet_of(pool)), None)


def _addresses_in_use(store: Store, settings: objects.NetworkSettings) -> Iterator[tuple[str, str]]:
    """Yields the addresses and networks in use outside the pools, each with a description."""
    for half in IPv4Network(INNER_POOL).subnets():
        yield str(half), "which is for WireGuard's devices"
    for cidr in settings.trusted_cidrs:
        yield cidr, "a trusted source"
    for node in store.table(objects.Node):
        for address in filter(None, (node.address, *node.description.addresses)):
            yield address, f"an address of host {node.meta.name}"
    for lease in store.table(objects.Lease).by("kind", objects.Lease.KIND_FLOATING_ADDRESS):
        yield lease.meta.name.removeprefix(FLOATING_PREFIX), "a floating address"
    for service in store.table(objects.Service):
        for addresses in service.spec.fixed_addresses.values():
            for address in addresses.values:
                yield address, f"a fixed address of {service.app}/{service.meta.name}"
