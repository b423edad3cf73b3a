"""Decides which services a DNS client sees, and under which names. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from net.dns.model import DnsClient
from net.model import Frontend


def linked_name(name: str, asker: DnsClient) -> str:
    """Resolves a link alias, even if a search domain has appended the app. Returns other names unchanged."""
    for link, service in asker.links:
        if name == link or any(name == f"{link}.{app}" for app in asker.apps):
            return service
    return name


def shares(networks: Iterable[str], asker: DnsClient) -> bool:
    return asker.networks is None or not asker.networks.isdisjoint(networks)


def reaches(frontend: Frontend, networks: Iterable[str], asker: DnsClient) -> bool:
    """Returns whether the client shares one of `networks`, or a policy lets it reach the service."""
    return shares(networks, asker) or frontend.service_id in asker.reach


def is_called(frontend: Frontend, tenant: str, asker: DnsClient) -> bool:
    """Returns whether the client knows the service under APP.`tenant`, or under APP if `tenant` is empty."""
    if tenant:
        return frontend.tenant.lower() == tenant
    if frontend.tenant in asker.apart:
        return False
    return shares(frontend.networks, asker) or frontend.tenant.lower() == asker.tenant
