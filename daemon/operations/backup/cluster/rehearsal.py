"""Plans the changes to a restored cluster when a rehearsal begins or ends. Pure.

A rehearsal is a practice cluster, restored from a backup while the original still runs, so it must not affect anything
outside itself. Each loop that would do so checks `is_rehearsal`. This module changes only the stored objects that come
from the backup.
"""

from __future__ import annotations

from daemon.leader.orchestration.services import job_runs
from daemon.node.errors import Kind, Refused
from daemon.node.identity.authority import cluster_of
from daemon.state.claims import is_leased
from daemon.state.draft import Draft
from proto import control_pb2 as control
from proto import objects_pb2 as objects
from proto.rules.levels import RECOVERY_LEVEL
from proto.storage_pb2 import Claim
from proto.webhooks_pb2 import Webhook
from spec.rehearsal import HELD_BACK, HELD_THINGS
from spec.volumes.storage import CSI

HISTORIES_MAX = 64


def begin_history(draft: Draft, rehearsal: bool) -> None:
    """Starts a new history on every restore, and makes the cluster a rehearsal if asked to.

    A history is an id that distinguishes this cluster's backups from those of the original and of other restores. A
    real restore leaves the feature level (the minimum version of hosts) unchanged, so that older hosts can rejoin.
    """
    cluster = draft.edit(cluster_of(draft.store))
    cluster.histories[:] = [*cluster.histories, draft.new_id()][-HISTORIES_MAX:]
    if rehearsal:
        # Raising the level locks out older builds, which do not know rehearsals and would act outside the cluster.
        cluster.feature_level = max(cluster.feature_level, RECOVERY_LEVEL)
        _stop_runs(draft)
        _end_claims(draft)
    if rehearsal or cluster.rehearsal:
        _set_rehearsal(draft, rehearsal)


def plan_end(draft: Draft) -> control.DisasterPlan:
    """Makes a rehearsal the real cluster. Raises Refused."""
    cluster = cluster_of(draft.store)
    if not cluster.rehearsal:
        raise Refused(f"the cluster {cluster.meta.name} is not a rehearsal", Kind.NOT_POSSIBLE)
    _set_rehearsal(draft, False)
    return control.DisasterPlan(
        revision=draft.store.revision,
        kept=[f"The cluster {cluster.meta.name} as it is now, with all that was changed for practice."],
        lost=[f"The protection of the original, which must be off: this cluster takes over {HELD_THINGS}."],
        next=["Restart the services that have a remote log receiver: `fairway restart APP/SERVICE`."],
    )


def _set_rehearsal(draft: Draft, rehearsal: bool) -> None:
    draft.edit(cluster_of(draft.store)).rehearsal = rehearsal
    for webhook in draft.store.table(Webhook):
        draft.edit(webhook).problem = HELD_BACK if rehearsal else ""


def _stop_runs(draft: Draft) -> None:
    """Stops the scheduled and `fairway run` jobs that were in progress, since the original cluster finishes them."""
    for service in draft.store.table(objects.Service):
        if job_runs.active_runs(service) and (service.spec.HasField("schedule") or service.spec.job.once):
            for run in job_runs.active_runs(draft.edit(service)):
                job_runs.end_run(run, objects.JobRun.OUTCOME_STOPPED, HELD_BACK, draft.now_unix_ms)


def _end_claims(draft: Draft) -> None:
    """Expires volume leases at once, since no host of the original cluster writes to a rehearsal's data.

    The host of a CSI volume counts as permanently removed: a host that joined with the same key would attach the
    original's disk.
    """
    for volume in draft.store.table(objects.Volume):
        if is_leased(volume):
            draft.edit(volume).claim.state = Claim.STATE_EXPIRED
        if volume.storage.driver == CSI and volume.node_id:
            draft.edit(volume).node_id = draft.new_id()
