"""Rolls back a service automatically, when its `failure_action` or a failed canary check requires it. Pure.

`Admit` runs a plan with the rights of the account that deployed the service, and raises Refused if they do not suffice.
"""

from __future__ import annotations

from daemon.leader.orchestration.services.revisions import find_revision, plan_revert
from daemon.leader.orchestration.services.rollout import is_reverting
from daemon.node.errors import Refused
from daemon.state.causes import Admit, Cause
from daemon.state.draft import Draft
from daemon.workloads.releases.rollouts import check_origins, keep_rotations
from proto.objects_pb2 import Rollout, Service


def plan_automatic_revert(draft: Draft, service_id: str, admit: Admit) -> None:
    """Rolls the service back if its rollout asks for it. If that is refused, marks the rollout as failed."""
    service = draft.store.get(Service, service_id) or Service()
    if not is_reverting(service):
        return
    rollout = service.rollout

    def revert(target_draft: Draft) -> None:
        revision = find_revision(service)
        check_origins(target_draft.store, service, revision)
        # The rollback does not undo the rotation of a secret, unless that was the rollout's only change.
        revision = keep_rotations(target_draft.store, service, revision, is_abort=True)
        plan_revert(
            target_draft.store, target_draft.leases, service, revision, target_draft.now_unix_ms, rollout.message
        )[1].into(target_draft)

    try:
        admit(
            draft, Cause("roll-back-service", service.meta.tenant, service.app, rollout.actor, rollout.author), revert
        )
    except Refused as refused:
        failed_rollout = draft.edit(service).rollout
        failed_rollout.state = Rollout.STATE_FAILED
        failed_rollout.reverting = False
        failed_rollout.revert_refused = True
        failed_rollout.message += f"; {refused.message}"
