"""Reads tenants, their isolation and their strictness from the store. Pure.

A limited caller is one who is not an admin of the whole cluster.

An isolated tenant may use only the domains, ports and addresses that an admin has given to it. A tenant is *strict* if
it is isolated, or if a limited caller may deploy in it. A tenant's host pool is the set of hosts that it may use.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from functools import cached_property
from typing import Any

from proto import objects_pb2 as objects
from proto.accounts_pb2 import ROLE_ADMIN, ROLE_DEVELOPER, Account, Grant
from proto.oidc_pb2 import OidcRule
from proto.rules.roles import Verb, verbs_of
from proto.webhooks_pb2 import Webhook
from raft.store import Store
from raft.view import unfiltered
from spec.app import DEFAULT_TENANT
from spec.formatting import advice_in, in_tenant
from spec.volumes.storage import full_name


def tenant_of(stored: Any) -> str:
    """Returns an object's tenant; the default one for objects from early releases, which name none."""
    return stored.meta.name if isinstance(stored, objects.Tenant) else stored.meta.tenant or DEFAULT_TENANT


def app_of(stored: Any) -> str:
    """Returns the name of an object's app; empty if it belongs to none."""
    if isinstance(stored, Webhook):
        return stored.only_app if stored.confined else ""
    return stored.meta.name if isinstance(stored, objects.App) else getattr(stored, "app", "")


def isolated_tenants(store: Store) -> frozenset[str]:
    return frozenset(tenant.meta.name for tenant in unfiltered(store).table(objects.Tenant) if tenant.isolated)


def isolated_tenant(store: Store, name: str) -> objects.Tenant | None:
    """Returns the tenant, or None if it is not isolated."""
    tenant = unfiltered(store).table(objects.Tenant).unique("name", name)
    return tenant if tenant is not None and tenant.isolated else None


def other_isolated_tenants(store: Store, name: str) -> list[objects.Tenant]:
    """Returns the other isolated tenants, whose domains, ports and addresses `name` may not use.

    Messages must not name these tenants.
    """
    return [
        tenant for tenant in unfiltered(store).table(objects.Tenant) if tenant.isolated and tenant.meta.name != name
    ]


def grant_hint(tenant: str, option: str, value: object) -> str:
    """Returns advice on how an admin lets a tenant use a value. `option` is a key in spec/tenants.py."""
    return f"an admin allows it with `fairway tenant update {tenant} --{option} {shlex.quote(str(value))}`"


def grants_in(store: Store) -> Iterator[Sequence[Grant]]:
    """Yields the grants of each account that is not revoked, and of each OIDC rule."""
    for account in unfiltered(store).table(Account):
        if not account.revoked_unix_ms:
            yield as_delegated(account.grants) if account.kind == Account.KIND_REGION else account.grants
    yield from ([rule.grant] for rule in unfiltered(store).table(OidcRule))


def as_delegated(grants: Sequence[Grant]) -> list[Grant]:
    """Caps the grants of another region's account at developer, since it may forward the calls of limited callers."""
    return [Grant(role=min(grant.role, ROLE_DEVELOPER), tenant=grant.tenant, app=grant.app) for grant in grants]


def deployed_to(grants: Sequence[Grant]) -> set[str]:
    """Returns the tenants in which a limited caller with these grants may deploy; "" stands for all."""
    if any(grant.role == ROLE_ADMIN and not grant.tenant for grant in grants):
        return set()
    return {grant.tenant for grant in grants if Verb.DEPLOY in verbs_of(grant.role)}


class Strictness:
    """Contains the strict tenants: the isolated ones, and those in which a limited caller may deploy or exec."""

    def __init__(self, store: Store) -> None:
        self.isolated = isolated_tenants(store)
        self._store = store

    @cached_property
    def _delegated_tenants(self) -> set[str]:
        """Returns the tenants in which limited callers may deploy. It reads every account, so it is computed lazily."""
        return {name for grants in grants_in(self._store) for name in deployed_to(grants)}

    def __contains__(self, tenant: str) -> bool:
        return tenant in self.isolated or not self._delegated_tenants.isdisjoint(("", tenant))


def host_refusal(node: objects.Node, tenant: str) -> str:
    """Returns why the host takes no tasks or volumes of the tenant, to follow "it is"; empty if it does."""
    if tenant in node.closed_to:
        return f"outside the host pool of tenant {tenant}"
    return "reserved for another tenant" if node.reserved_for and tenant not in node.reserved_for else ""


def name_in_cluster(stored: Any) -> str:
    """Returns the tenant-qualified name of a service, task or volume, for readers who see all tenants."""
    return in_tenant(full_name(stored), stored.meta.tenant)


def name_for(tenant: str, task: objects.Task) -> str:
    """Returns a task's name for a message that `tenant` reads, hiding those of other tenants."""
    return f"{task.app}/{task.meta.name}" if task.meta.tenant == tenant else "a task of another tenant"


def advice_on(stored: Any, text: str) -> str:
    """Adds the object's tenant to the commands that `text` suggests, for readers who see all tenants."""
    return advice_in(tenant_of(stored), text)
