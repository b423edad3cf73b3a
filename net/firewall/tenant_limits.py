"""Blocks the tasks of isolated tenants from reaching other programs on any host, in a strict cluster. Pure.

Only a task's own host can tell its packets from the host's (own_ports.py), so all rules apply there, after destination
NAT. An nftables set lists the tasks that are exempt, so a task that the host does not know yet is restricted too.
Only a strict cluster (one created with `init --strict`, for tighter security) has these chains and sets.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator, Sequence

from net.addresses import GATEWAY_ADDRESS
from net.desired_changes import Change, DesiredIndex
from net.dns_ports import DNS_PORT, PORT_BEHIND_RULES
from net.firewall.balancing import packed, port_key_bytes
from net.firewall.chains import FIXED_SETS, port_key, rule
from net.firewall.own_ports import addresses_of
from net.model import CROSSING_PORT, MESH_OUT_PORT, DesiredNetwork, Port
from net.nftables import expressions as nft
from net.nftables.families import Family, underlay_families
from net.nftables.ruleset import FORWARD, INPUT, Chain, Hook, Rule
from net.nftables.steps import ADDRESSES, Steps
from spec.http.service import INGRESS_PORTS

CHAINS = ("tenants_input", "tenants_forward")
_EXEMPT = "tenants_exempt"
_HOSTS = "tenants_hosts"
_PUBLISHED = "tenants_published"
_OPEN_AT = "tenants_open_at"
_BEFORE_POLICIES = -4
_ACCEPT = nft.verdict(nft.ACCEPT)
_REFUSE = nft.verdict(nft.GOTO, "refuse")
_ICMP = b"\x01"
_ICMPV6 = b"\x3a"


class TenantLimits:
    """Maintains these rules and sets. It does work only for changes to hosts, local tasks or open ports."""

    def __init__(self) -> None:
        self._published: dict[str, list[Port]] = {}  # by service id
        self._active = False

    def advance(
        self, index: DesiredIndex, change: Change, families: Sequence[Family], veths: str, steps: Steps
    ) -> None:
        desired = index.desired
        assert desired is not None
        was_active = self._active
        self._active = desired.config.strict and bool(desired.isolated_tenants)
        if not self._active:
            steps.remove_chains(filter(steps.has_chain, CHAINS))
            return
        rebuild = change.settings or not was_active
        if rebuild:
            self._published = {}
        ports_changed = self._update_ports(index, index.frontends if rebuild else change.services)
        if rebuild or change.tasks or change.policies:
            exempt = (task.address for task in desired.tasks if task.tenant not in desired.isolated_tenants)
            steps.whole_set(_EXEMPT, dict.fromkeys(map(packed, exempt)), ADDRESSES)
        if rebuild or change.hosts:
            addresses = [
                address for host in (desired.local, *desired.hosts) for address in addresses_of(desired.config, host)
            ]
            _set_by_family(steps, _HOSTS, "underlays", map(packed, (*addresses, *desired.floating_addresses)))
        if rebuild or change.hosts or ports_changed:
            ports = [port for service_ports in self._published.values() for port in service_ports]
            keys = (port_key_bytes(port.protocol, port.published) for port in ports if not port.address)
            steps.whole_set(_PUBLISHED, dict.fromkeys(keys), FIXED_SETS["host_ports"])
            _set_by_family(steps, _OPEN_AT, "cluster_ports", _keys_open_at_addresses(desired, ports))
        if rebuild:
            input_rules = (*_unrestricted_rules(families, veths), *_input(families))
            forward_rules = (*_unrestricted_rules(families, veths), *_forward(families))
            steps.chain(CHAINS[0], Chain(input_rules, Hook("filter", INPUT, _BEFORE_POLICIES)))
            steps.chain(CHAINS[1], Chain(forward_rules, Hook("filter", FORWARD, _BEFORE_POLICIES)))

    def _update_ports(self, index: DesiredIndex, service_ids: Iterable[str]) -> bool:
        """Records the services' published ports, and returns whether they have changed."""
        changed = False
        for service_id in service_ids:
            frontend = index.frontends.get(service_id)
            ports = [port for port in frontend.ports if port.published] if frontend is not None else []
            changed |= ports != self._published.pop(service_id, [])
            if ports:
                self._published[service_id] = ports
        return changed


def _keys_open_at_addresses(desired: DesiredNetwork, published: Iterable[Port]) -> Iterator[bytes]:
    """Yields the keys of the ports that are open only at specific addresses: for services, routes and metrics."""
    yield from (
        packed(port.address) + port_key_bytes(port.protocol, port.published) for port in published if port.address
    )
    routes = [port_key_bytes(*port) for port in INGRESS_PORTS] if desired.has_routes else []
    yield from (packed(address) + port for address in desired.floating_addresses for port in routes)
    for host in (desired.local, *desired.hosts):
        ports = [port_key_bytes("tcp", host.open_metrics_port)] if host.open_metrics_port else []
        ports += routes if host.serves_routes else []
        yield from (packed(address) + port for address in addresses_of(desired.config, host) for port in ports)


def _set_by_family(steps: Steps, name: str, shaped_like: str, keys: Iterable[bytes]) -> None:
    unique = dict.fromkeys(keys)
    for suffix in ("", "_ipv6"):
        shape = FIXED_SETS[shaped_like + suffix]
        steps.whole_set(name + suffix, {key: None for key in unique if len(key) == shape.key_bytes}, shape)


def _unrestricted_rules(families: Sequence[Family], veths: str) -> Iterator[Rule]:
    yield rule("not from a task of this host", nft.from_interface(veths, unequal=True), _ACCEPT)
    yield rule("replies", nft.is_reply(), _ACCEPT)
    yield rule("TCP that opens no connection", nft.tcp_begins(no=True), _ACCEPT)
    for family in families:
        yield rule("tasks of tenants that are not isolated", family.source_in(_EXEMPT), _ACCEPT)
    for protocol in (_ICMP, _ICMPV6):
        yield rule("ping and neighbour discovery", nft.meta(nft.META_L4PROTO), nft.compare(protocol), _ACCEPT)


def _input(families: Sequence[Family]) -> Iterator[Rule]:
    """Yields the input rules.

    A published port has been redirected by now, unless a program of this host listens on it.
    """
    ipv4 = families[0]
    to_tunnel_address = ipv4.only() + ipv4.destination() + nft.compare(ipv4.tunnel_address)
    for address in (ipv4.to(GATEWAY_ADDRESS), to_tunnel_address):
        yield rule("the name server", address, _to_port(PORT_BEHIND_RULES), _ACCEPT)
    for family in families:
        for port in (MESH_OUT_PORT, CROSSING_PORT):
            yield rule("the proxy, whose own chains admit its callers", family.to_own(port), _is_redirected(), _ACCEPT)
    yield from map(_to_open_port, underlay_families(families))
    yield rule("other programs of this host", _REFUSE)


def _forward(families: Sequence[Family]) -> Iterator[Rule]:
    yield rule("name servers of other hosts", families[0].destination_in("tunnels"), _to_port(DNS_PORT), _ACCEPT)
    for family in families:
        # For example, a port that Docker publishes.
        originally_to_host = family.only() + family.original_destination() + nft.lookup(_HOSTS + family.suffix)
        outside_overlay = family.to_pool(family.host_pool, outside=True)
        yield rule("ports that other programs redirect", _is_redirected(), outside_overlay, originally_to_host, _REFUSE)
    for family in underlay_families(families):
        to_host = family.destination_in(_HOSTS)
        yield rule("published ports", to_host, port_key(family), nft.lookup(_PUBLISHED), _ACCEPT)
        yield _to_open_port(family)
        yield rule("other programs of other hosts", to_host, _REFUSE)


def _to_open_port(family: Family) -> Rule:
    key = family.only() + port_key(family, at=True)
    return rule("routes, and other open ports of one address", key, nft.lookup(_OPEN_AT + family.suffix), _ACCEPT)


def _to_port(port: int) -> bytes:
    return nft.destination_port(nft.FIRST) + nft.compare(struct.pack(">H", port))


def _is_redirected() -> bytes:
    return nft.connection_has(nft.CT_STATUS, nft.STATUS_DNAT)
