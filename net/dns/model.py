"""Defines who asks for a name, and what the name resolves to for them."""

from __future__ import annotations

import enum
from dataclasses import dataclass

from net.model import Port


class Outcome(enum.Enum):
    FOUND = "found"  # the name exists, but may have no records of the requested type
    MISSING = "missing"  # a cluster name that does not exist
    FOREIGN = "foreign"  # for the upstream servers
    UNKNOWN_ASKER = "unknown asker"  # a task that is not known here (yet): ask again
    REFUSED = "refused"  # asker from outside


@dataclass(frozen=True, slots=True)
class DnsClient:
    """Holds everything about a DNS client that its answers depend on."""

    networks: frozenset[str] | None  # None: a host, which sees all
    apps: tuple[str, ...] = ()
    servers: tuple[str, ...] = ()  # upstream; empty: the host's
    closed: bool = False  # in internal networks only, so its queries must not leave the cluster either
    reach: frozenset[str] = frozenset()  # ids of services that policies let it reach, beside those of its networks
    tenant: str = ""  # its own, in lower case, where it reaches any of those
    links: tuple[tuple[str, str], ...] = ()  # (link alias, the name that it stands for)
    unasked: frozenset[str] = frozenset()  # those of `reach` whose app its own egress rules do not name
    isolated_tenant: str = ""  # its own, if that is isolated
    apart: frozenset[str] = frozenset()  # of a host: isolated tenants, whose services it knows only by complete names
    service_id: str = ""  # its own, where other regions export anything
    runs_nginx: bool = False
    has_ipv4: bool = False  # it runs nginx, and has just asked for the IPv4 address of the same name


@dataclass(frozen=True, slots=True)
class Place:
    """Describes a service's virtual address, or a task."""

    name: str  # fully qualified
    address: str
    address_ipv6: str  # empty: none within the networks that it shares with the asker
    task: bool
    ports: tuple[Port, ...] = ()


@dataclass(frozen=True, slots=True)
class Resolution:
    outcome: Outcome
    places: tuple[Place, ...] = ()
    services: tuple[tuple[Place, int], ...] = ()  # (place, port) of an SRV name
    pointer: str = ""  # the answer to a reverse look-up
    zone: str = ""  # for the SOA record of a negative answer
    ours_if_unanswered: bool = False  # FOREIGN, but below a cluster name: NXDOMAIN if no server answers
    otherwise: Resolution | None = None  # FOREIGN: what it means if the upstream servers say that it does not exist
