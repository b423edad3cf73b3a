"""Checks and records each step that the leader takes for whoever has asked to restart an app."""

from __future__ import annotations

from daemon.access.admission import Access
from daemon.access.audit.details import describe_changes
from daemon.access.audit.recorder import new_record
from daemon.access.rights import rights_of
from daemon.access.writes import check_writes
from daemon.node.identity.certificates import PeerIdentity, PeerKind
from daemon.state.draft import Draft
from daemon.state.tenants import isolated_tenant
from proto.objects_pb2 import App, Service
from proto.rollouts_pb2 import AppRestart
from proto.rules.callers import Scope
from proto.rules.roles import Verb


def author_of(peer: PeerIdentity | None) -> AppRestart.Author:
    if peer is None:
        return AppRestart.Author()
    return AppRestart.Author(kind=peer.kind.value, name=peer.name, on_behalf=peer.on_behalf)


def admit_restart(draft: Draft, app: App) -> None:
    """Adds the actor and an audit record to the drafted step, or raises Refused. Expiry does not count, since a
    pipeline's token ends with its job."""
    store, tenant, author = draft.store, app.meta.tenant, app.restart.author
    peer = PeerIdentity(PeerKind(author.kind), author.name, author.on_behalf) if author.kind else None
    rights = rights_of(store, peer, 0)
    for service in filter(None, draft.changed(Service).values()):
        draft.edit(service).rollout.actor = rights.actor
    changes = list(draft.builder().changes(store.get))
    is_isolated = isolated_tenant(store, tenant) is not None
    check_writes(store, Access(rights, Verb.DEPLOY, tenant, tenant_scoped=True, isolated=is_isolated), changes)
    record = new_record(rights.actor, "restart-tasks", "leader", tenant)
    record.target = app.meta.name
    describe_changes(record, changes, Scope.TENANT)
    draft.create(record)
