"""Checks and records the rollback that the leader makes for the author of a failed release, as if that author had
asked for it now."""

from __future__ import annotations

from contextlib import suppress

from daemon.access.admission import Access
from daemon.access.audit.details import describe_changes
from daemon.access.audit.recorder import new_record
from daemon.access.rights import Rights, rights_of
from daemon.access.writes import check_writes
from daemon.node.errors import Refused
from daemon.node.identity.certificates import PeerIdentity, PeerKind
from daemon.state.draft import Draft
from daemon.state.tenants import isolated_tenant
from proto.accounts_pb2 import ROLE_DEPLOYER, Grant
from proto.releases_pb2 import Release
from proto.rules.callers import Scope
from proto.rules.roles import Verb
from raft.store import Store


def admit_rollback(draft: Draft, failed: Release) -> None:
    """Adds an audit record to the drafted rollback, or raises Refused."""
    store, tenant = draft.store, failed.meta.tenant
    changes = list(draft.builder().changes(store.get))
    is_isolated = isolated_tenant(store, tenant) is not None
    access = Access(_rights_now(store, failed), Verb.DEPLOY, tenant, tenant_scoped=True, isolated=is_isolated)
    check_writes(store, access, changes)
    record = new_record(failed.actor, "roll-back-app", "leader", tenant)
    record.target, record.details["failed_release"] = failed.app, str(failed.number)
    describe_changes(record, changes, Scope.TENANT)
    draft.create(record)


def _rights_now(store: Store, release: Release) -> Rights:
    """Expiry does not count, since a pipeline's token ends with its job. An author who is gone or unknown keeps only
    the right to the app itself, so that an ordinary app still returns to a release that works."""
    author = release.author
    if author.kind:
        with suppress(Refused):
            return rights_of(store, PeerIdentity(PeerKind(author.kind), author.name, author.on_behalf), 0)
    elif release.actor == (root := rights_of(store, None, 0)).actor:
        return root
    return Rights(release.actor, (Grant(role=ROLE_DEPLOYER, tenant=release.meta.tenant, app=release.app),))
