"""Which events and audit records a call may read. Pure."""

from __future__ import annotations

from daemon.access.admission import Access
from daemon.state.history import owner_of_event, predates_tenant
from proto import objects_pb2 as objects
from proto.rules.roles import Verb
from raft.schema import Owner
from raft.store import Store
from spec.app import DEFAULT_TENANT


def may_see_event(store: Store, access: Access, event: objects.Event) -> bool:
    """Events of the cluster itself need a cluster-wide grant, and are left out when the call names a tenant."""
    owner = owner_of_event(event)
    if owner is not Owner.TENANT:
        return not access.confined and access.rights.has(Verb.ADMIN if owner is Owner.ADMINS else Verb.VIEW)
    tenant = event.tenant or DEFAULT_TENANT
    return access.reaches(tenant) and _covers(store, access, tenant, event.app, event.unix_ms)


def _covers(store: Store, access: Access, tenant: str, app: str, unix_ms: int) -> bool:
    rights, verb = access.rights, access.verb
    return rights.has(verb) or (rights.has(verb, tenant, app) and not predates_tenant(store, tenant, unix_ms))
