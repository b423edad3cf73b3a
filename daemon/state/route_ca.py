"""Which CA signs for routes with `tls: cluster`, and for which names. Pure."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence

from proto.route_ca_pb2 import RouteAuthority
from raft.store import Store
from spec.http.matching import is_within


def route_authority(store: Store) -> RouteAuthority:
    """Empty in a cluster whose routes have never had a CA of their own."""
    return next(iter(store.table(RouteAuthority)), RouteAuthority())


def route_ca_id(store: Store) -> str:
    """Changes when another CA signs. Empty while that of the hosts does."""
    pem = route_authority(store).certificate_pem
    return pem and hashlib.sha256(pem.encode()).hexdigest()[:16]


def permits(domains: Sequence[str], host: str) -> bool:
    return not domains or any(is_within(host, domain) for domain in domains)


def route_ca_problem(store: Store, host: str) -> str:
    """A prepared CA counts too: the route would lose its certificate at the switch."""
    authority = route_authority(store)
    if permits(authority.domains, host) and permits(authority.next_domains, host):
        return ""
    return f"the CA for routes may not sign for {host}; an admin lists its domains with `fairway route rotate-ca`"
