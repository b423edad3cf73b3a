"""Which services an asker sees, and what it calls them; pure."""

from __future__ import annotations

from collections.abc import Iterable

from net.dns.model import Asker
from net.model import Frontend


def linked_name(name: str, asker: Asker) -> str:
    """What a name of the asker's own stands for, also where its search domains have put its app behind it."""
    for link, service in asker.links:
        if name == link or any(name == f"{link}.{app}" for app in asker.apps):
            return service
    return name


def shares(networks: Iterable[str], asker: Asker) -> bool:
    return asker.networks is None or not asker.networks.isdisjoint(networks)


def reaches(frontend: Frontend, networks: Iterable[str], asker: Asker) -> bool:
    """Whether a service, of which something is in these networks, is there for an asker."""
    return shares(networks, asker) or frontend.service_id in asker.reach


def is_called(frontend: Frontend, tenant: str, asker: Asker) -> bool:
    """Whether the asker calls a service by APP.`tenant`, or where that is empty by its app alone."""
    if tenant:
        return frontend.tenant.lower() == tenant
    if frontend.tenant in asker.apart:
        return False
    return shares(frontend.networks, asker) or frontend.tenant.lower() == asker.tenant
