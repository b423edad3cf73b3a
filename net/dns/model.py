"""Defines DNS clients and the results of resolving a name for them."""

from __future__ import annotations

import enum
from dataclasses import dataclass

from net.model import Port


class Outcome(enum.Enum):
    FOUND = "found"  # the name exists, but may have no records of the requested type
    MISSING = "missing"  # a cluster name that does not exist
    FOREIGN = "foreign"  # not a cluster name: forward it to the upstream servers
    UNKNOWN_ASKER = "unknown asker"  # the client is a task that is not known here yet, and should retry
    REFUSED = "refused"  # the client is outside the cluster


@dataclass(frozen=True, slots=True)
class DnsClient:
    """Holds everything about a DNS client that its answers depend on."""

    networks: frozenset[str] | None  # network ids; None for a host, which sees all networks
    apps: tuple[str, ...] = ()
    servers: tuple[str, ...] = ()  # its upstream name servers; empty: those of the host
    internal_only: bool = False  # it is only in internal networks, so its queries must not leave the cluster either
    reach: frozenset[str] = frozenset()  # ids of services outside its networks that policies let it reach
    tenant: str = ""  # its tenant in lower case; set only if `reach` is not empty
    links: tuple[tuple[str, str], ...] = ()  # (link alias, the name that it stands for)
    # The services in `reach` that admit this client, although its own egress rules do not name their app.
    unrequested: frozenset[str] = frozenset()
    isolated_tenant: str = ""  # its tenant, if that is isolated
    # Set for a host: the isolated tenants, whose services it can resolve only by fully qualified names.
    hidden_tenants: frozenset[str] = frozenset()
    service_id: str = ""  # its service; set only if linked clusters (regions) export any services
    runs_nginx: bool = False
    has_ipv4: bool = False  # it runs nginx, and has just asked for the IPv4 address of the same name


@dataclass(frozen=True, slots=True)
class Destination:
    """Describes a service's virtual address, or a task."""

    name: str  # fully qualified
    address: str
    address_ipv6: str  # empty if no network that it shares with the client has IPv6
    task: bool
    ports: tuple[Port, ...] = ()


@dataclass(frozen=True, slots=True)
class Resolution:
    outcome: Outcome
    destinations: tuple[Destination, ...] = ()
    services: tuple[tuple[Destination, int], ...] = ()  # the targets and ports of an SRV name
    pointer: str = ""  # the answer to a reverse look-up
    zone: str = ""  # for the SOA record of a negative answer
    # With FOREIGN: the name is below a cluster name, so the answer is NXDOMAIN if no upstream server responds.
    nxdomain_if_unanswered: bool = False
    otherwise: Resolution | None = None  # with FOREIGN: the result to use if the upstream servers answer NXDOMAIN
