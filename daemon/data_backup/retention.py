"""Removes the snapshots that are no longer to be kept. Only the leader does, so hosts never prune at once."""

from __future__ import annotations

from collections.abc import Sequence

from daemon.state.backups import Subject, policy_of, series_of, status_of
from daemon.state.draft import Draft
from proto.data_backups_pb2 import BackupSnapshot, BackupTarget
from proto.objects_pb2 import Volume
from raft.store import Store
from spec.volumes.backups import IMAGE, STATE
from storage.restic.repository import Repository

PRUNE_EVERY_MS = 86_400_000


def _is_due(subject: Subject) -> bool:
    return status_of(subject).retention_due


def due_at(store: Store, target: BackupTarget) -> list[Subject]:
    """Those that have new snapshots there."""

    def target_of(volume: Volume) -> str:
        return volume.backup.target or volume.backup_status.last.target

    volumes = (each for each in store.table(Volume).where(_is_due) if target_of(each) == target.meta.name)
    return [*volumes, *filter(_is_due, [target])]


def wants_prune(target: BackupTarget, now_unix_ms: int) -> bool:
    return target.unpruned and now_unix_ms - target.pruned_unix_ms >= PRUNE_EVERY_MS


async def forget_expired(repository: Repository, subjects: Sequence[Subject], cluster_id: str) -> bool:
    """Whether anything was forgotten. Raises ResticFailure, OSError."""
    own = [each for each in await repository.snapshots() if each.cluster_id == cluster_id]
    expired: set[str] = set()
    for subject in subjects:
        status, policy = status_of(subject), policy_of(subject)
        for each in own:
            if not each.incomplete and each.id.startswith(tuple(status.incomplete_ids)):
                await repository.unlock()
                await repository.mark_incomplete(each)
        series = {each.id for each in own if each.series == series_of(subject)}
        has_newest = status.good.files and any(each.startswith(status.good.snapshot.id) for each in series)
        if policy is not None and has_newest and len(series) > 1:
            found = await repository.expired(series_of(subject), policy.keep)
            expired.update(each for each in found if each in series and not each.startswith(status.good.snapshot.id))
    if any(isinstance(each, BackupTarget) for each in subjects):
        expired.update(_unused_images([each for each in own if each.id not in expired]))
    if expired:
        await repository.unlock()
        await repository.forget(sorted(expired))
    return bool(expired)


def _unused_images(kept: Sequence[BackupSnapshot]) -> list[str]:
    """One that is newer than every state may belong to a state that is being written."""
    states = [each for each in kept if each.kind == STATE]
    used, newest = {digest for each in states for digest in each.images}, max((s.unix_ms for s in states), default=0)
    return [each.id for each in kept if each.kind == IMAGE and each.unix_ms < newest and used.isdisjoint(each.images)]


def plan_retained(draft: Draft, target_id: str, subjects: Sequence[Subject], forgot: bool) -> None:
    for before in subjects:
        stored = draft.store.get(type(before), before.meta.id)
        if stored is not None and status_of(stored).last.id == status_of(before).last.id:
            status = status_of(draft.edit(stored))
            status.retention_due = False
            del status.incomplete_ids[:]
    if forgot and (target := draft.store.get(BackupTarget, target_id)) is not None:
        draft.edit(target).unpruned = True


def plan_outcome(draft: Draft, target_id: str, pruned: bool, problem: str) -> None:
    if (stored := draft.store.get(BackupTarget, target_id)) is None:
        return
    target = draft.edit(stored)
    if pruned:
        target.unpruned, target.pruned_unix_ms = False, draft.now_unix_ms
    target.retention_failing_since_unix_ms = (target.retention_failing_since_unix_ms or draft.now_unix_ms) * bool(
        problem
    )
    target.retention_problem = problem
