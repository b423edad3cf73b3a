"""Builds the chains that keep tasks away from the overlay's UDP ports and from the ports of fairwayd, on every host.

Pure.

A task's packet leaves its host with the host's address as its source, and other hosts trust that address. Only the
task's own host can tell the two apart, so it does most of the checks. They apply to every packet after destination NAT:
neither a redirected address nor a flow that began before a host joined gets past them.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from net.addresses import ipv6_of
from net.firewall.accept_mark import BEFORE_FILTERS, OWN_PORTS
from net.firewall.balancing import packed, port_key_bytes
from net.firewall.chains import from_own_port, port_key, rule
from net.firewall.tunnel_senders import tunnel_packet
from net.model import PROBE_PORT, DesiredNetwork, Host, NetworkConfig
from net.nftables import expressions as nft
from net.nftables.families import Family, underlay_families
from net.nftables.ruleset import FORWARD, INPUT, POSTROUTING, Chain, Hook, Rule
from net.nftables.steps import Steps
from net.overlay.wireguard_plan import inner_address
from proto.rules.paths import SITE_PORT

_BEFORE_ACCEPT_MARK = BEFORE_FILTERS - 10
_BEFORE_POLICIES = -3
_AFTER_SOURCE_NAT = 110

_ACCEPT = nft.verdict(nft.ACCEPT)
_DROP = nft.verdict(nft.DROP)
_REFUSE = nft.verdict(nft.GOTO, "refuse")
_REPLIES = rule("replies", nft.is_reply(), _ACCEPT)


def advance_own_ports(desired: DesiredNetwork, daemon_ports: Sequence[int], steps: Steps) -> None:
    """Updates the set of this host's ports.

    `daemon_ports` are fairwayd's TCP ports here, which the cluster's state may not list yet.
    """
    ports = (*daemon_ports, *desired.local.daemon_ports)
    steps.fixed_set(OWN_PORTS, dict.fromkeys(_port_keys(desired.config, ports)))


def floating_port_keys(desired: DesiredNetwork, daemon_ports: Iterable[int]) -> list[bytes]:
    """Returns the `cluster_ports` keys of floating addresses.

    Any host may hold such an address, so `daemon_ports` must have the ports of all hosts.
    """
    ports = _port_keys(desired.config, daemon_ports)
    return [packed(address) + port for address in desired.floating_addresses for port in ports]


def _port_keys(config: NetworkConfig, daemon_ports: Iterable[int]) -> list[bytes]:
    encryption = config.encryption
    wireguard = (encryption.port, encryption.port + 1) if encryption.epochs else ()  # epochs: generations of keys
    sites = (SITE_PORT,) if config.stretched else ()  # stretched: the cluster spans several sites
    udp = [port_key_bytes("udp", port) for port in (config.vxlan_port, PROBE_PORT, *wireguard, *sites)]
    return udp + [port_key_bytes("tcp", port) for port in daemon_ports]


def host_port_keys(config: NetworkConfig, host: Host) -> tuple[bytes, ...]:
    """Returns a host's keys in the `cluster_ports` sets."""
    ports = _port_keys(config, host.daemon_ports)
    return tuple(address + port for address in map(packed, addresses_of(config, host)) for port in ports)


def addresses_of(config: NetworkConfig, host: Host) -> list[str]:
    """Returns all addresses at which a task of this cluster could reach the host."""
    addresses = [host.address, *host.other_addresses, host.tunnel_address]
    if host.public_address not in ("", *addresses):
        addresses.append(host.public_address)
    if config.ipv6_prefix:
        addresses.append(ipv6_of(config.ipv6_prefix, host.tunnel_address))
    if config.encryption.epochs:
        addresses.append(inner_address(host))
    return addresses


def own_port_chains(config: NetworkConfig, families: Sequence[Family], tunnel: str, veths: str) -> dict[str, Chain]:
    """Builds the chains. `tunnel` is the name of the VXLAN device, `veths` the pattern of the tasks' interfaces."""
    return {
        "own_ports_input": Chain(tuple(_input(families, tunnel, veths)), Hook("filter", INPUT, _BEFORE_ACCEPT_MARK)),
        "own_ports_forward": Chain(tuple(_forward(config, families, veths)), Hook("filter", FORWARD, _BEFORE_POLICIES)),
        "own_ports_source": Chain(tuple(map(_source, families)), Hook("filter", POSTROUTING, _AFTER_SOURCE_NAT)),
    }


def _input(families: Sequence[Family], tunnel: str, veths: str) -> Iterator[Rule]:
    yield _REPLIES
    to_own_port = port_key(families[0]) + nft.lookup(OWN_PORTS)
    yield rule("tasks of this host", nft.from_interface(veths), to_own_port, _REFUSE)
    for family in families:
        yield rule("hosts, over the overlay", nft.from_interface(tunnel), family.source_in("tunnels"), _ACCEPT)
        yield rule(
            "tasks of other hosts", nft.from_interface(tunnel), family.from_pool(family.host_pool), to_own_port, _REFUSE
        )
    # This does not apply to TCP: a host whose address has changed must be reachable before the cluster records that.
    for family in underlay_families(families):
        yield rule(
            "other hosts send datagrams to addresses that they know",
            nft.from_interface("lo", unequal=True),
            nft.is_udp(),
            to_own_port,
            family.source_in("underlays"),
            _to_cluster_port(family, absent=True),
            _DROP,
        )


def _forward(config: NetworkConfig, families: Sequence[Family], veths: str) -> Iterator[Rule]:
    yield rule("not from a task of this host", nft.from_interface(veths, unequal=True), _ACCEPT)
    yield _REPLIES
    for family in underlay_families(families):
        yield rule("ports of the cluster's hosts", _to_cluster_port(family), _REFUSE)
    for family in families:
        yield rule("to other tasks", family.to_pool(family.host_pool), _ACCEPT)
    yield rule("the tunnel, at an address that this host does not know", tunnel_packet(config), _DROP)


def _source(family: Family) -> Rule:
    """Drops task packets that leave from one of our ports. Masquerading may have picked such a port at random."""
    return rule(
        "tasks do not send from a port of their host",
        nft.connection_has(nft.CT_STATUS, nft.STATUS_SNAT),
        nft.is_reply(no=True),
        from_own_port(),
        family.to_pool(family.host_pool, outside=True),
        family.original_source(),
        nft.in_cidr(family.block),
        _DROP,
    )


def _to_cluster_port(family: Family, *, absent: bool = False) -> bytes:
    return family.only() + port_key(family, at=True) + nft.lookup(f"cluster_ports{family.suffix}", absent=absent)
