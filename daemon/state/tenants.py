"""Tenants as the store has them. Pure."""

from __future__ import annotations

import shlex
from typing import Any

from proto import objects_pb2 as objects
from raft.store import Store
from raft.view import whole
from spec.app import DEFAULT_TENANT


def tenant_of(stored: Any) -> str:
    """Objects of early releases name none."""
    return stored.meta.name if isinstance(stored, objects.Tenant) else stored.meta.tenant or DEFAULT_TENANT


def app_of(stored: Any) -> str:
    """Empty for an object that belongs to no app."""
    return stored.meta.name if isinstance(stored, objects.App) else getattr(stored, "app", "")


def isolated_tenants(store: Store) -> frozenset[str]:
    return frozenset(tenant.meta.name for tenant in whole(store).table(objects.Tenant) if tenant.isolated)


def isolated_tenant(store: Store, name: str) -> objects.Tenant | None:
    """The tenant with its grants; None where it is not isolated, so that nothing needs a grant."""
    tenant = whole(store).table(objects.Tenant).unique("name", name)
    return tenant if tenant is not None and tenant.isolated else None


def other_isolated_tenants(store: Store, name: str) -> list[objects.Tenant]:
    """What is granted to them is kept from tenant `name`. Messages must not name them."""
    return [each for each in whole(store).table(objects.Tenant) if each.isolated and each.meta.name != name]


def grant_hint(tenant: str, option: str, value: object) -> str:
    """`option`: a key of spec/tenants.py."""
    return f"an admin allows it with `fairway tenant update {tenant} --{option} {shlex.quote(str(value))}`"
