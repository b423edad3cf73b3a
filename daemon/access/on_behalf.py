"""Authorises and audits a change that the leader makes on somebody's behalf, such as an automatic rollback.

The change is checked as if that person had asked for it now. A `Cause` names the person, the app and the action. A plan
is a function that makes its changes in a `Draft`, which collects one transaction.
"""

from __future__ import annotations

from contextlib import suppress

from daemon.access.admission import Access
from daemon.access.audit.details import describe_changes
from daemon.access.audit.recorder import new_record
from daemon.access.rights import Rights, rights_of
from daemon.access.writes import check_writes
from daemon.node.errors import Refused
from daemon.node.identity.certificates import PeerIdentity, PeerKind
from daemon.state.causes import Cause
from daemon.state.draft import Draft, Plan
from daemon.state.tenants import isolated_tenant
from proto.accounts_pb2 import ROLE_DEPLOYER, Grant
from proto.rules.callers import Scope
from proto.rules.levels import ACCESS_LEVEL
from proto.rules.roles import Verb
from raft.cluster_level import feature_level_of
from raft.store import Store


def admit(draft: Draft, cause: Cause, plan: Plan[object]) -> None:
    """Runs the plan and adds an audit record, or raises Refused before any change."""
    store = draft.store
    tenant = cause.tenant
    trial_draft = draft.scratch()
    plan(trial_draft)
    is_isolated = isolated_tenant(store, tenant) is not None
    access = Access(_rights_now(store, cause), Verb.DEPLOY, tenant, tenant_scoped=True, isolated=is_isolated)
    check_writes(store, access, trial_draft.builder().changes(store.get))
    earlier_change_ids = {change.id for change in draft.builder().changes(store.get)}
    plan(draft)
    if feature_level_of(store) >= ACCESS_LEVEL:
        record = new_record(cause.actor or "leader", cause.action, "leader", tenant)
        record.target = cause.app
        record.details.update(cause.details)
        changes = (change for change in draft.builder().changes(store.get) if change.id not in earlier_change_ids)
        describe_changes(record, changes, Scope.TENANT)
        draft.create(record)


def _rights_now(store: Store, cause: Cause) -> Rights:
    """Returns the rights that the author of a change has now.

    Expiry is ignored, since a CI pipeline's token ends with its job. An author who is revoked, deleted or unknown keeps
    only the right to deploy the app itself, so that an ordinary app can still be rolled back to a working release.
    """
    author = cause.author
    root_rights = rights_of(store, None, 0)
    if author is None or (not author.kind and cause.actor == root_rights.actor):
        return root_rights
    if author.kind:
        with suppress(Refused):
            return rights_of(store, PeerIdentity(PeerKind(author.kind), author.name, author.on_behalf), 0)
    return Rights(cause.actor, (Grant(role=ROLE_DEPLOYER, tenant=cause.tenant, app=cause.app),))
