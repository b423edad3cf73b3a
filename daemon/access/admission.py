"""Decides whether a caller may call a method, and in which tenants the call acts. Pure."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from daemon.access.rights import Rights
from daemon.node.errors import Kind, Refused
from daemon.state.tenants import isolated_tenants, tenant_of
from proto import objects_pb2 as objects
from proto.rules.callers import Rule, Scope
from proto.rules.metadata import ALL_TENANTS
from proto.rules.roles import Verb
from raft.store import Store
from spec.app import DEFAULT_TENANT, app_name_problem


@dataclass(frozen=True)
class Access:
    """Describes the rights of one call and the tenants that it may reach."""

    rights: Rights
    verb: Verb
    tenant: str = DEFAULT_TENANT  # in which it creates objects
    tenant_scoped: bool = False  # it reaches only that tenant
    hidden: frozenset[str] = frozenset()  # tenants that it does not reach, unless it is scoped to one
    isolated: bool = False  # whether `tenant` is isolated

    @property
    def sees_everything(self) -> bool:
        return self.rights.is_admin and not self.tenant_scoped and not self.hidden

    @property
    def sees_hosts(self) -> bool:
        """Returns whether the call may probe from and to hosts and external addresses, and read their kernel state."""
        return self.rights.has(Verb.VIEW)

    def reaches(self, tenant: str) -> bool:
        return tenant == self.tenant if self.tenant_scoped else tenant not in self.hidden

    def tenant_of(self, stored: Any) -> str:
        """Returns an object's tenant. Images and registries without one are shared by all non-isolated tenants."""
        if isinstance(stored, objects.Image | objects.Registry) and not (stored.meta.tenant or self.isolated):
            return self.tenant
        return tenant_of(stored)


def admit(store: Store, rights: Rights, rule: Rule, asked: str, named: str = "", *, forwarded: bool = False) -> Access:
    """Authorises a call. `asked` is the tenant in its metadata, `named` the one in the request. Raises Refused.

    A caller with cluster-wide rights who asks for no tenant reaches all non-isolated tenants, as before roles
    existed. A `forwarded` call goes to another region, which has tenants of its own.
    """
    verb = rule.verb
    if rule.scope is Scope.CLUSTER:
        if not rights.has(verb):
            raise rights.refusal(verb)
        return Access(rights, verb)
    if asked == ALL_TENANTS and rule.scope is Scope.TENANT and (rule.mutates or verb not in (Verb.VIEW, Verb.ADMIN)):
        raise Refused("this works in one tenant at a time; name it with --tenant")
    if asked == ALL_TENANTS or (rule.scope is Scope.OWN and not asked):
        if rule.scope is Scope.TENANT and not rights.with_verb(verb):
            raise rights.refusal(verb)
        return Access(rights, verb)
    if asked and named and asked != named:
        raise Refused(f"the request names tenant {named[:64]!r}, and --tenant or FAIRWAY_TENANT names {asked[:64]!r}")
    tenant = asked or named or _own_tenant(rights)
    if asked and (problem := app_name_problem(asked)):
        raise Refused(f"{asked[:64]!r} cannot be the name of a tenant: {problem}")
    if not rights.has_within(verb, tenant):
        apps = {grant.app for grant in rights.grants if grant.tenant == tenant}
        raise rights.refusal(verb, tenant, apps.pop() if len(apps) == 1 else "")
    if asked and not forwarded and store.table(objects.Tenant).unique("name", asked) is None:
        raise Refused(f"there is no tenant {asked!r}; `fairway tenant ls` lists them", Kind.NOT_FOUND)
    isolated = isolated_tenants(store)
    if asked or tenant in isolated or not rights.has(verb):
        return Access(rights, verb, tenant, tenant_scoped=True, isolated=tenant in isolated)
    return Access(rights, verb, tenant, hidden=isolated)


def _own_tenant(rights: Rights) -> str:
    tenants = {grant.tenant or DEFAULT_TENANT for grant in rights.grants}
    if len(tenants) > 1 and DEFAULT_TENANT not in tenants:
        raise Refused(f"name one of your tenants ({', '.join(sorted(tenants))}) with --tenant or FAIRWAY_TENANT")
    return tenants.pop() if len(tenants) == 1 else DEFAULT_TENANT
