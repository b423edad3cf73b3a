"""Tenants as the store has them. Pure."""

from __future__ import annotations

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
