"""Detects from the backups at a backup target that the cluster has gone back in time, as after a disk rollback. Pure.

Before each backup, the cluster stores a stamp that is higher than the last one, and the backup carries it. So a backup
with a higher stamp than the stored one proves that the cluster has forgotten something. Neither a backup whose result
was never stored nor a wrong clock can cause such a stamp.

A subject is what is backed up: a volume, or the cluster's state. Its `ahead` field holds the newest backup that the
cluster has forgotten. A backup is `behind` if it was made of data that had already gone back in time. A setback is the
rollback of a host's disk to an earlier state. A `BackupSnapshot` is one backup, and a series is the sequence of backups
of one subject. A history is a timeline of the cluster: each restore of its state begins a new one.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence

from daemon.state.backup_histories import history_of, own_cluster
from daemon.state.backup_retention import snapshot_summary
from daemon.state.backups import Subject, policy_of, series_of, status_of
from daemon.state.draft import Draft
from daemon.state.tenants import tenant_of
from proto.data_backups_pb2 import BackupSnapshot, BackupStatus, BackupTarget
from proto.objects_pb2 import Volume
from proto.rules.levels import TRASH_LEVEL
from proto.storage_pb2 import DiskSetback
from raft.cluster_level import feature_level_of
from spec.volumes.storage import full_name


def forgotten_backups(subject: Subject, snapshots: Iterable[BackupSnapshot]) -> list[BackupSnapshot]:
    """Returns the backups of a volume or of the cluster's state that are newer than the cluster remembers."""
    status = status_of(subject)
    known_unix_ms = max(status.stamp_unix_ms, status.adopted_unix_ms, subject.meta.created_unix_ms)
    return [snapshot for snapshot in snapshots if snapshot.stamp_unix_ms > known_unix_ms and not snapshot.incomplete]


def plan_comparison(draft: Draft, target: str, snapshots: Sequence[BackupSnapshot]) -> None:
    """Records which volumes, and whether the cluster's state, are older than their backups.

    `snapshots` lists every backup at the target.
    """
    cluster = own_cluster(draft.store)
    by_name = defaultdict[tuple[str, str], list[BackupSnapshot]](list)
    for snapshot in snapshots:
        if (snapshot.cluster_id, snapshot.history) == (cluster.meta.id, history_of(cluster)):
            by_name[snapshot.tenant, snapshot.volume].append(snapshot)
    for volume in draft.store.table(Volume):
        _note_forgotten(draft, volume, target, by_name[tenant_of(volume), full_name(volume)])
    if (stored_target := draft.store.table(BackupTarget).unique("name", target)) is not None:
        _note_forgotten(
            draft,
            stored_target,
            target,
            [backup for backup in by_name["", ""] if backup.series == series_of(stored_target)],
        )


def _note_forgotten(draft: Draft, subject: Subject, target: str, snapshots: Sequence[BackupSnapshot]) -> None:
    if not (forgotten_snapshots := forgotten_backups(subject, snapshots)):
        return
    status = status_of(draft.edit(subject))
    newest_backup = max(forgotten_snapshots, key=lambda backup: (not backup.behind, backup.stamp_unix_ms))
    status.stamp_unix_ms = max(backup.stamp_unix_ms for backup in forgotten_snapshots)
    if not (newest_backup.behind and status.HasField("ahead")):
        _set_ahead(status, newest_backup, target)


def _set_ahead(status: BackupStatus, snapshot: BackupSnapshot, target: str) -> None:
    status.ahead.CopyFrom(snapshot_summary(snapshot))
    status.ahead.target = target
    status.ahead.series = snapshot.series


def note_setback(volume: Volume, setback: DiskSetback) -> None:
    """Marks the volume's last backup as newer than its data, if its disk was rolled back to before that backup."""
    status = volume.backup_status
    last_backup = status.good.snapshot
    if setback.to_unix_ms < last_backup.unix_ms < setback.noticed_unix_ms and not status.HasField("ahead"):
        _set_ahead(status, last_backup, last_backup.target)


def plan_stamp(draft: Draft, subject: Subject) -> None:
    """Raises the stamp for the next backup, after `plan_comparison` has checked its target.

    A backup to a target other than the usual one leaves the stamp alone, since raising it could hide newer backups at
    the usual target.
    """
    if (stored_subject := draft.store.get(type(subject), subject.meta.id)) is None:
        return
    if (policy := policy_of(stored_subject)) is None or policy.target == status_of(stored_subject).run.target:
        _raise_stamp(draft, draft.edit(stored_subject))


def accept_present(draft: Draft, subject: Subject) -> None:
    """Records in place that the operator keeps the subject's current data instead of restoring a newer backup."""
    if feature_level_of(draft.store) >= TRASH_LEVEL:
        status_of(subject).ClearField("ahead")
        _raise_stamp(draft, subject)


def _raise_stamp(draft: Draft, subject: Subject) -> None:
    status = status_of(subject)
    status.stamp_unix_ms = max(status.stamp_unix_ms + 1, draft.now_unix_ms)
