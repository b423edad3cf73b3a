"""Decides which events and audit records a call may read, and which tenant a record belongs to. Pure."""

from __future__ import annotations

from daemon.access.admission import Access
from daemon.access.rights import actor_in_call
from daemon.node.rpc.caller import Caller
from daemon.state.history import owner_of_event, predates_tenant
from proto import objects_pb2 as objects
from proto.accounts_pb2 import Account
from proto.audit_pb2 import AuditRecord
from proto.rules.callers import Rule, Scope
from proto.rules.roles import Verb
from raft.schema import Owner
from raft.store import Store
from spec.app import DEFAULT_TENANT

# The key in a record's details for the tenant that the call named, if the record is filed under another tenant.
REQUESTED_TENANT_KEY = "asked_tenant"


def may_see_event(store: Store, access: Access, event: objects.Event) -> bool:
    """Returns whether the call may see an event.

    An event of the cluster itself needs a cluster-wide grant, and a call that is not limited to one tenant.
    """
    owner = owner_of_event(event)
    if owner is not Owner.TENANT:
        return not access.tenant_scoped and access.rights.has(Verb.ADMIN if owner is Owner.ADMINS else Verb.VIEW)
    tenant = event.tenant or DEFAULT_TENANT
    return access.reaches(tenant) and _covers(store, access, tenant, event.app, event.unix_ms)


def may_see_record(store: Store, access: Access, record: AuditRecord) -> bool:
    """Returns whether the call may see a record. A cluster admin who names no tenant sees those of all tenants."""
    tenant = record.meta.tenant
    if access.rights.is_admin:
        return not access.tenant_scoped or access.tenant in (tenant, record.details.get(REQUESTED_TENANT_KEY))
    return bool(tenant) and access.reaches(tenant) and _covers(store, access, tenant, record.app, record.unix_ms)


def record_owner(store: Store, caller: Caller, rule: Rule, requested_tenant: str) -> tuple[str, str]:
    """Returns the actor (the caller's name) and the tenant of a call's record, even for a revoked caller.

    The tenant is never one in which the caller has no grant, so that nobody writes into another tenant's log.
    """
    peer = caller.peer
    account = store.get(Account, peer.name) if peer is not None and caller.has_account else None
    if account is None or peer is None:
        actor = caller.actor
        tenants = set() if caller.has_account else {""}
    else:
        actor = actor_in_call(account, peer)
        tenants = {grant.tenant for grant in account.grants}
    tenant_exists = (
        requested_tenant == DEFAULT_TENANT or store.table(objects.Tenant).unique("name", requested_tenant) is not None
    )
    if rule.scope is not Scope.CLUSTER and tenant_exists and tenants & {"", requested_tenant}:
        return actor, requested_tenant
    return actor, tenants.pop() if len(tenants) == 1 else ""


def _covers(store: Store, access: Access, tenant: str, app: str, unix_ms: int) -> bool:
    rights = access.rights
    verb = access.verb
    return rights.has(verb) or (rights.has(verb, tenant, app) and not predates_tenant(store, tenant, unix_ms))
