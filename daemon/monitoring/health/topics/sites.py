"""Describes the paths between the sites of a cluster, and finds their problems. Pure.

Each site is a zone. The relay is a host with a public address that forwards traffic between sites that have none. A
"public place" is a host's public address with its port.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field

from daemon.monitoring.health.findings import Check, error, format_list, note, shown_note, warning
from net.ipv6_support import IPV6_MTU_BYTES_MIN
from proto import objects_pb2 as objects
from proto.doctor_pb2 import Finding
from proto.rules.paths import AUTOMATIC, SITE_PORT, Path, parse_public_endpoint, path_between, public_endpoint, zone_of
from spec.formatting import names_text

_SITES = Check("sites", why_no_problem="a path that does not work raises host-down or path-failing")
_PATH_SIZE = Check("paths", why_no_problem="clients fall back to IPv4")


@dataclass(frozen=True)
class SiteFacts:
    """Holds what one host knows about its paths to other sites."""

    local_node: objects.Node
    nodes: Collection[objects.Node]
    relay: objects.Node | None
    mtu_bytes: Mapping[str, int]  # overlay MTU by node id; 0 if not known yet
    problem: str = ""  # the problem of this host's tunnel between sites, if any
    connected: bool = True  # whether this host is connected to the leader
    listen_addresses: Mapping[str, str] = field(default_factory=dict)  # by section of fairwayd.toml


def format_path(source: objects.Node, destination: objects.Node, relay: objects.Node | None) -> str:
    """Describes how `source` reaches `destination`."""
    match path_between(source, destination, True):
        case Path.DIRECT:
            return f"directly at {destination.address}, in the same zone"
        case Path.PUBLIC:
            return f"through WireGuard to its public address {public_endpoint(destination)}"
        case Path.DIALLED_IN:
            return f"through the WireGuard tunnel kept open to {public_endpoint(source)}"
        case Path.RELAYED:
            return f"through WireGuard, relayed by {relay.meta.name if relay is not None else 'no host'}"


def path_advice(source: objects.Node, destination: objects.Node, relay: objects.Node | None) -> str:
    """Returns advice for a tunnel that carries no traffic between two hosts in different zones."""
    listening_nodes = [node for node in (destination, source) if node.public_address] or [
        node for node in (relay,) if node is not None
    ]
    if not listening_nodes:
        return "give a host a public address: `fairway host public-address`"
    endpoints = " and ".join(f"{node.public_port or SITE_PORT} to {node.public_address}" for node in listening_nodes)
    return f"allow UDP port {endpoints} in firewalls and security groups, and run `fairway host check` on both hosts"


def site_findings(facts: SiteFacts) -> Iterator[Finding]:
    local = facts.local_node
    if facts.problem:
        advice = "fix the reported problem; fairwayd retries automatically"
        yield error(_SITES, f"this host reaches no other site: {facts.problem}", advice)
    for section, address in facts.listen_addresses.items():
        if address not in ("::", "0.0.0.0"):  # noqa: S104 - compared, not bound
            advice = f"remove listen_address from [{section}] in fairwayd.toml, and close the port in the firewall"
            yield error(_SITES, f"[{section}] listens only on {address}, which other sites do not reach", advice)
    remote = sorted(
        (node for node in facts.nodes if path_between(local, node, True) is not Path.DIRECT), key=_voters_first
    )
    if not facts.connected and not facts.problem and remote and remote[0].voter:
        message = f"no leader answers; {remote[0].meta.name} is reached {format_path(local, remote[0], facts.relay)}"
        yield warning(_SITES, message, path_advice(local, remote[0], facts.relay))
    nodes_by_path = ([node for node in remote if path_between(local, node, True) is path] for path in Path)
    if paths := [_format_shared_path(facts, nodes) for nodes in nodes_by_path if nodes]:
        yield note(_SITES, f"from zone {zone_of(local) or '(none)'}: {format_list(paths)}")


def small_path_findings(mtu_bytes: Mapping[str, int]) -> Iterator[Finding]:
    """Yields a note on paths whose MTU is too small for IPv6. `mtu_bytes` is the overlay's MTU by host name."""
    if names := sorted(name for name, size in mtu_bytes.items() if 0 < size < IPV6_MTU_BYTES_MIN):
        yield shown_note(
            _PATH_SIZE,
            f"the path to {names_text(names, 'hosts')} is too small for IPv6, which needs {IPV6_MTU_BYTES_MIN} bytes: "
            "IPv6 connections to tasks there are refused, and clients use IPv4",
            "raise the MTU of the network in between, if tasks need IPv6",
        )


def _voters_first(node: objects.Node) -> tuple[bool, str]:
    return not node.voter, node.meta.name


def _format_shared_path(facts: SiteFacts, nodes: list[objects.Node]) -> str:
    """Describes the path to hosts that are all reached in the same way."""
    path_text = format_path(facts.local_node, nodes[0], facts.relay)
    if len(nodes) > 1 and nodes[0].public_address:
        path_text = "through WireGuard to their public addresses"
    sizes = sorted({size for node in nodes if (size := facts.mtu_bytes.get(node.meta.id))})
    mtu = f", MTU {sizes[0]}" + (f" to {sizes[-1]}" if len(sizes) > 1 else "") if sizes else ""
    return f"{names_text(sorted(node.meta.name for node in nodes), 'hosts')} {path_text}{mtu}"


def configured_findings(configured: str, local_node: objects.Node | None) -> Iterator[Finding]:
    """Warns if `public_address` in fairwayd.toml, which applies only on joining, differs from the cluster's."""
    if local_node is None or configured in ("", AUTOMATIC):
        return
    if parse_public_endpoint(configured) != (local_node.public_address, local_node.public_port):
        yield warning(
            _SITES,
            f"fairwayd.toml has the public address {configured}, "
            f"the cluster has {public_endpoint(local_node) or 'none'}",
            f"correct the file, or run `fairway host public-address {local_node.meta.name} {configured}`",
        )


def relay_findings(nodes: Collection[objects.Node]) -> list[Finding]:
    """Reports a cluster that has no relay between its sites, or no host that could replace the relay."""
    public_nodes = [node for node in nodes if node.public_address and node.state != objects.NODE_STATE_DOWN]
    if len(public_nodes) > 1 or len({zone_of(node) for node in nodes if not node.public_address}) <= 1:
        return []
    advice = "add a host with a public address, or give one to a host: `fairway host public-address`"
    if public_nodes:
        message = f"{public_nodes[0].meta.name} relays between sites, and no other host could take its place"
        return [note(_SITES, message, advice)]
    return [error(_SITES, "no host with a public address is up: sites without one cannot reach each other", advice)]
