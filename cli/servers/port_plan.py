"""Plans which ports must be open between hosts, and describes those that are closed. Pure.

A path is one port that one host must reach on another. A member is a host that is already in the cluster.
"""

from __future__ import annotations

import enum
import itertools
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass

from proto import objects_pb2 as objects
from proto.rules import ports
from proto.rules.addresses import is_on_internet
from spec.formatting import names_text

TCP = "TCP"
UDP = "UDP"
HUBS_MAX = 5  # only pairs that include one of the first HUBS_MAX hosts are checked
LINES_MAX = 20


class Need(enum.Enum):
    """Says which test a path must pass before its hosts join the cluster."""

    JOIN = enum.auto()  # a connection must succeed, since Fairway opens a host's firewall only for members
    MEMBER = enum.auto()  # a connection to a member must succeed, unless that member's own firewall blocks it
    ESSENTIAL = enum.auto()  # packets must arrive; Fairway opens the host's own firewall for them
    OPTIONAL = enum.auto()  # likewise, but the cluster works without it


@dataclass(frozen=True)
class Peer:
    name: str
    address: str
    is_voter: bool = True


@dataclass(frozen=True)
class Contact:
    """Describes the host through which the others join."""

    peer: Peer
    join_port: int = ports.JOIN
    api_port: int = 0  # set if the contact is a member that new hosts reach directly
    raft_port: int = 0


@dataclass(frozen=True)
class Path:
    """Describes one port that `source` must reach on `target`."""

    source: Peer
    target: Peer
    protocol: str
    port: int
    need: Need


def overlay_ports(network: objects.NetworkSettings, addresses: Iterable[str], *, strict: bool) -> tuple[int, ...]:
    """Returns the UDP ports that will carry the traffic of tasks.

    A strict cluster, which has tighter security defaults, turns on encryption if any host has a public address.
    """
    enables_encryption = strict and not network.encryption and any(map(is_on_internet, addresses))
    if enables_encryption or network.encryption == objects.ENCRYPTION_WIREGUARD:
        return ports.WIREGUARD, ports.WIREGUARD + 1
    return (network.vxlan_port or ports.VXLAN,)


def paths(hosts: Sequence[Peer], contact: Contact, overlay: Sequence[int]) -> Iterator[Path]:
    """Yields the paths between the new hosts, and from them to the contact, which may be one of them."""
    for host in hosts:
        if host != contact.peer:
            yield Path(host, contact.peer, TCP, contact.join_port, Need.JOIN)
            member_ports = filter(None, (contact.api_port, contact.raft_port if host.is_voter else 0))
            yield from (Path(host, contact.peer, TCP, port, Need.MEMBER) for port in member_ports)
    hubs = hosts[:HUBS_MAX]
    for source, target in itertools.permutations(hosts, 2):
        if source not in hubs and target not in hubs:
            continue
        yield Path(source, target, TCP, ports.API, Need.ESSENTIAL if target.is_voter else Need.OPTIONAL)
        if source.is_voter and target.is_voter:
            yield Path(source, target, TCP, ports.RAFT, Need.ESSENTIAL)
        if target.is_voter and target != contact.peer:
            yield Path(source, target, TCP, ports.JOIN, Need.OPTIONAL)
        yield Path(source, target, UDP, ports.PROBE, Need.OPTIONAL)
        yield from (Path(source, target, UDP, port, Need.ESSENTIAL) for port in overlay)


def describe(closed: Iterable[Path]) -> list[str]:
    """Returns a line for each pair of hosts with closed ports."""
    pairs: dict[tuple[Peer, Peer], list[Path]] = {}
    for path in sorted(closed, key=lambda path: (path.source.name, path.target.name, path.protocol, path.port)):
        pairs.setdefault((path.source, path.target), []).append(path)
    lines = []
    for (source, target), closed_paths in pairs.items():
        ports_text = names_text([f"{path.protocol} {path.port}" for path in closed_paths], "ports", len(closed_paths))
        lines.append(f"{source.name} does not reach {target.name} at {target.address} on {ports_text}")
    if len(lines) > LINES_MAX:
        return [*lines[:LINES_MAX], f"and {len(lines) - LINES_MAX} more pairs of hosts"]
    return lines
