"""Reads the stored state of backups: which volumes await a restore, who may use a target, and problems. Pure.

In a `BackupStatus`, `good` is the last successful backup, `run` is the backup or restore in progress, `awaited` means
that the data are lost and await a restore, `loading` that a database dump is yet to be loaded, and `ahead` is a backup
that is newer than the cluster remembers. A backup has *shrunk* if it is much smaller than the one before.
`owed_since_unix_ms` is the time since which a scheduled backup is due. A *drill* is a test that starts a service on a
backup of its volume.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from daemon.node.errors import Kind, Refused
from daemon.state.backup_retention import format_size, keeps_less
from daemon.state.level import require_build_feature
from daemon.state.tenants import advice_on, grant_hint
from proto.backup_policy_pb2 import BackupPolicy
from proto.data_backups_pb2 import BackupSnapshot, BackupStatus, BackupTarget
from proto.objects_pb2 import BUILD_FEATURE_BACKUP_QUOTA, Node, Quota, Tenant, Volume
from proto.storage_pb2 import VolumeProblem
from raft.store import Store
from raft.view import unfiltered
from spec.alerts import BACKUP_AHEAD, BACKUP_FAILED, BACKUP_OVERDUE, BACKUP_SHRUNK, BACKUP_UNVERIFIED
from spec.formatting import duration_text, utc_text
from spec.volumes.backups import ID_CHARACTERS, KIND_LABELS
from spec.volumes.storage import MEMORY, full_name

HOUR_MS = 3_600_000
OVERDUE_MS = HOUR_MS  # how long after its scheduled time a backup counts as overdue
OVERDUE_RUNNING_MS = 24 * HOUR_MS  # the same, for a backup that is still running
RETENTION_FAILING_MS = 2 * HOUR_MS  # well above the time for which a stale restic lock blocks a target

Subject = Volume | BackupTarget  # what is backed up; a target stands for the cluster's state


def policy_of(holder: Any) -> BackupPolicy | None:
    """Returns the backup policy of a volume, a volume spec or a target, if it has one."""
    name = "policy" if isinstance(holder, BackupTarget) else "backup"
    return getattr(holder, name) if holder.HasField(name) else None


def status_of(subject: Subject) -> BackupStatus:
    return subject.status if isinstance(subject, BackupTarget) else subject.backup_status


def series_of(subject: Subject) -> str:
    return status_of(subject).series or subject.meta.id


# Special entries of `BackupTarget.tenants`. An empty list means that only non-isolated tenants may use the target.
NOT_ISOLATED = "*"  # all non-isolated tenants, in addition to the listed ones; older builds do not know it
NOBODY = "(none)"


def may_use(store: Store, target: BackupTarget, tenant: str) -> bool:
    isolated = (unfiltered(store).table(Tenant).unique("name", tenant) or Tenant()).isolated
    return tenant in target.tenants or (not isolated and NOT_ISOLATED in (target.tenants or [NOT_ISOLATED]))


def find_target(store: Store, name: str, tenant: str = "") -> BackupTarget:
    """Finds a target by name. Raises Refused, with the same message if it is missing or `tenant` may not use it."""
    target = unfiltered(store).table(BackupTarget).unique("name", name)
    if target is None or (tenant and not may_use(store, target, tenant)):
        scope = f" for tenant {tenant}" if tenant else ""
        message = f"there is no backup target {name!r}{scope}; an admin creates one with `fairway backup target create`"
        if tenant:
            message += f". If it exists, {grant_hint(tenant, 'backup-target', name)}"
        raise Refused(message, Kind.NOT_FOUND)
    return target


def backup_quota_bytes(store: Store, tenant: str) -> int | None:
    """Returns how much the tenant may store at each target; None if there is no limit."""
    quota = (unfiltered(store).table(Tenant).unique("name", tenant) or Tenant()).quota
    return quota.backup_bytes if quota.HasField("backup_bytes") else None


def check_backup_quota(store: Store, quota: Quota) -> None:
    """Raises Refused if the quota limits backups, and a host would ignore that."""
    if quota.HasField("backup_bytes"):
        require_build_feature(unfiltered(store).table(Node), BUILD_FEATURE_BACKUP_QUOTA, "a quota of backups")


def loses_backups(before: Volume, after: Volume) -> bool:
    status = before.backup_status
    return status.HasField("good") and keeps_less(policy_of(before), policy_of(after), status.known)


def is_guarded(volume: Volume) -> bool:
    """Returns whether the volume waits for a restore, rather than starting empty, when its data are lost."""
    status = volume.backup_status
    return volume.storage.driver != MEMORY and (volume.HasField("backup") or status.HasField("good") or status.guarded)


def note_loss(volume: Volume) -> None:
    """Records in place that the volume's data are lost, so that a guarded volume waits for a restore."""
    if is_guarded(volume):
        volume.backup_status.awaited = True
        volume.backup_status.loading = False


def waits_for_restore(volume: Volume) -> str:
    """Returns why a restore keeps tasks from using the volume now; empty if none does."""
    status = volume.backup_status
    name = full_name(volume)
    if status.run.HasField("restore") and not (status.run.load or status.run.staged or status.run.path):
        return f"waits until volume {name} is restored"
    return f"waits for the data of volume {name}: {advice_on(volume, _restore_advice(name))}" if status.awaited else ""


def is_staging(volume: Volume) -> bool:
    """Returns whether a restore tries the service on restored data, so new tasks must not get the volume's old data.

    See daemon/operations/backup/data/restore.py.
    """
    status = volume.backup_status
    return status.run.staged and bool(status.run.restarts or status.loading)


def _restore_advice(name: str) -> str:
    return f"run `fairway volume restore {name}`; `fairway volume why {name}` has the other choices"


def needs_attention(status: BackupStatus) -> bool:
    """Returns whether the status shows a problem, or will as time passes."""
    awaits_restore = status.awaited or status.loading
    has_warning = status.HasField("ahead") or status.HasField("before_shrinking") or status.drill.result.error
    return bool(status.failure or status.owed_since_unix_ms or awaits_restore or has_warning)


def format_shrinking(volume: Volume, backup: BackupSnapshot) -> tuple[str, str]:
    """Returns the message and the advice for a backup that has shrunk."""
    before = volume.backup_status.before_shrinking
    name = full_name(volume)
    return (
        f"backup {backup.id[:ID_CHARACTERS]} has only {format_size(backup)}, and the one of {utc_text(before.unix_ms)} "
        f"had {format_size(before)}",
        f"no backup is removed meanwhile. If data were lost, run `fairway volume restore {name} --backup "
        f"{before.id[:ID_CHARACTERS]}`; if not, run `fairway volume backup {name} --accept-size`",
    )


def format_ahead(subject: Subject) -> tuple[str, str]:
    """Returns the message and the advice for a backup that is newer than the cluster remembers."""
    ahead = status_of(subject).ahead
    if isinstance(subject, Volume):
        label = "the volume"
        backup = f"volume backup {full_name(subject)}"
        backup += f" --to {ahead.target}" * (not subject.backup.target)
        restore = f"`fairway volume restore {full_name(subject)} --from {ahead.target} --backup {ahead.id} --replace`"
    else:
        label = "its state"
        backup = f"cluster backup --to {ahead.target}"
        restore = "`fairway cluster restore` on a new server"
    return (
        f"the cluster has gone back in time: backup {ahead.id} of {label}, made on {utc_text(ahead.unix_ms)}, is newer "
        "than it remembers",
        f"to get the newer data, run {restore}; to keep the present ones, run `fairway {backup} --accept-older`",
    )


def _age_problems(subject: Subject) -> Iterator[VolumeProblem]:
    if status_of(subject).HasField("ahead"):
        message, advice = format_ahead(subject)
        yield VolumeProblem(kind=BACKUP_AHEAD, level=VolumeProblem.LEVEL_WARNING, message=message, advice=advice)


def volume_problems(volume: Volume, now_unix_ms: int) -> Iterator[VolumeProblem]:
    yield from _age_problems(volume)
    status = volume.backup_status
    name = full_name(volume)
    if (status.awaited or status.loading) and not status.HasField("run"):
        restore_error = status.last.HasField("restore") and status.last.result.error
        message = (
            f"its restore failed: {restore_error}" if restore_error else "its data are lost, and it waits for a restore"
        )
        level = VolumeProblem.LEVEL_ERROR
        yield VolumeProblem(kind="awaits-restore", level=level, message=message, advice=_restore_advice(name))
    elif volume.HasField("backup"):
        yield from _problems(status, f"the backup to {volume.backup.target}", f"volume backup {name}", now_unix_ms)
    if status.HasField("before_shrinking") and volume.HasField("backup"):
        message, advice = format_shrinking(volume, status.good.snapshot)
        yield VolumeProblem(kind=BACKUP_SHRUNK, level=VolumeProblem.LEVEL_WARNING, message=message, advice=advice)
    if (drill := status.drill).result.error and volume.HasField("backup"):
        message = f"the drill of backup {drill.restore.id[:ID_CHARACTERS]} failed: {drill.result.error}"
        advice = f"fix the cause, back it up, and run `fairway backup verify --drill --volume {name}`"
        yield VolumeProblem(kind=BACKUP_UNVERIFIED, level=VolumeProblem.LEVEL_WARNING, message=message, advice=advice)


def target_problems(target: BackupTarget, now_unix_ms: int) -> Iterator[VolumeProblem]:
    """Yields the problems of a target. Their kinds are names of alerts."""
    yield from _age_problems(target)
    name = target.meta.name
    if target.HasField("policy"):
        description = f"the backup of the cluster's state to {name}"
        yield from _problems(target.status, description, f"cluster backup --to {name}", now_unix_ms)
    if failures := target.verification.failures:
        message = f"the verification of {name} failed: {failures[0]}"
        yield VolumeProblem(
            kind=BACKUP_UNVERIFIED, message=message, advice=f"see `fairway backup verify --from {name}`"
        )
    if target.retention_problem and now_unix_ms - target.retention_failing_since_unix_ms > RETENTION_FAILING_MS:
        message = f"old backups cannot be removed from {name}: {target.retention_problem}"
        yield VolumeProblem(kind=BACKUP_FAILED, message=message, advice=f"see `fairway backup verify --from {name}`")


def _problems(status: BackupStatus, description: str, command: str, now_unix_ms: int) -> Iterator[VolumeProblem]:
    level = VolumeProblem.LEVEL_WARNING
    advice = f"earlier backups are kept. To try again now: `fairway {command}`"
    if status.failure and len(status.known) > 1:
        advice += ". If the target is full, `fairway backup rm` makes room"
    grace_ms = OVERDUE_RUNNING_MS if status.HasField("run") else OVERDUE_MS
    if status.failure:
        message = f"{description} failed: {status.failure}"
        yield VolumeProblem(kind=BACKUP_FAILED, level=level, message=message, advice=advice, failure=True)
    elif 0 < status.owed_since_unix_ms < now_unix_ms - grace_ms:
        yield VolumeProblem(kind=BACKUP_OVERDUE, level=level, message=f"{description} is overdue", advice=advice)


def explain_backups(volume: Volume, now_unix_ms: int) -> Iterator[str]:
    """Yields sentences about the volume's backups for `volume why`."""
    status = volume.backup_status
    if status.HasField("run"):
        yield f"A {'restore from' if status.run.HasField('restore') else 'backup to'} {status.run.target} is under way."
        if not status.run.HasField("restore"):
            yield f"To see its progress, or what it waits for: fairway volume backup {full_name(volume)}"
    elif status.awaited or status.loading:
        yield f"It has no data: {_restore_advice(full_name(volume))}."
    if status.last.HasField("restore") and status.last.result.error and not status.HasField("run"):
        yield f"The restore of {utc_text(status.last.started_unix_ms)} failed: {status.last.result.error}."
    if status.HasField("good"):
        snapshot = status.good.snapshot
        age = duration_text(max(now_unix_ms - snapshot.unix_ms, 1000) // 1000 * 1000)
        yield f"Last backup: {age} ago to {snapshot.target} ({KIND_LABELS.get(snapshot.kind, snapshot.kind)})."
    elif volume.HasField("backup") and volume.node_id:
        yield f"It has not been backed up to {volume.backup.target} since it was created."
