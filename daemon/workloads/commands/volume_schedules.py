"""Changes the backup schedule of a volume, for a command or a deploy. Pure; raises Refused."""

from __future__ import annotations

from copy import deepcopy

from daemon.node.errors import Kind, Refused
from daemon.state.backup_retention import KNOWN_MAX, expired_backups, format_backups
from daemon.state.backups import find_target, loses_backups
from daemon.state.draft import Draft
from daemon.state.level import require_level
from daemon.state.tenants import tenant_of
from daemon.state.volumes import key_in_file
from proto.backup_policy_pb2 import BackupPolicy
from proto.objects_pb2 import Service, Volume
from proto.rules.levels import RECOVERY_LEVEL
from spec.problems import Diagnostics, KeyPath
from spec.volumes.backup_policies import check_policy, format_retention
from spec.volumes.storage import DriverCapability, capabilities, full_name, volume_and_slots


def check_schedule(draft: Draft, volume: Volume, policy: BackupPolicy) -> None:
    require_level(draft.store, RECOVERY_LEVEL, "schedules of volumes outside Compose files")
    if DriverCapability.FILES not in capabilities(volume.storage):
        raise Refused(f"volume {full_name(volume)} holds no files, and cannot be backed up", Kind.NOT_POSSIBLE)
    if not policy.target:
        raise Refused(f"volume {full_name(volume)} has no backup target yet; name one with --to")
    check_policy(policy, key_path := KeyPath(Diagnostics()))
    if key_path.findings.problems:
        raise Refused("; ".join(map(str, key_path.findings.problems)))
    find_target(draft.store, policy.target, tenant_of(volume))


def change_schedule(draft: Draft, volume: Volume, requested: BackupPolicy | None, force: bool) -> None:
    """Changes the schedule of a stored volume. Fields that `requested` omits are unchanged; None stops backups."""
    app = (volume.meta.tenant, volume.app)
    if key := key_in_file(volume, draft.store.table(Service).by("app", app)):
        raise Refused(
            f"the next deploy of {volume.app} would undo that; "
            f"set x-fairway.backup of volume {key} in its Compose file",
            Kind.NOT_POSSIBLE,
        )
    for before in volume_and_slots(volume, draft.store.table(Volume).by("app", app)):
        policy = None
        if requested is not None:
            policy = deepcopy(before.backup)
            if requested.HasField("keep"):
                policy.ClearField("keep")
            policy.MergeFrom(requested)
            check_schedule(draft, before, policy)
        if (loss := set_policy(draft, before, policy)) and not force:
            raise Refused(f"{loss}; to go on, add --yes", Kind.NOT_POSSIBLE)


def set_policy(draft: Draft, before: Volume, policy: BackupPolicy | None) -> str:
    """Sets one volume's backup policy. Returns a message about the backups this removes, or "" if it can remove
    none."""
    volume = draft.edit(before)
    volume.ClearField("backup")
    if policy is not None:
        volume.backup.CopyFrom(policy)
    status = volume.backup_status
    status.due_unix_ms = 0
    if policy is None or not policy.cron:
        status.failure = ""
        status.failures = 0
        status.owed_since_unix_ms = 0
    if policy is None or not loses_backups(before, volume):
        return ""
    status.retention_due = True
    return _format_loss(before, policy, draft.now_unix_ms)


def _format_loss(before: Volume, policy: BackupPolicy, now_unix_ms: int) -> str:
    backups = before.backup_status.known
    old_retention = format_retention(before.backup.keep) or "all"
    change = f"volume {before.meta.name} keeps fewer backups ({old_retention} -> {format_retention(policy.keep)})"
    if before.backup.cron != policy.cron:
        change += " and has another schedule"
    removed_backups = expired_backups(backups, policy, now_unix_ms)
    if not 0 < len(backups) < KNOWN_MAX:
        return (
            f"{change}: this removes those of `fairway backup ls --volume {full_name(before)}` that it no longer covers"
        )
    return f"{change}: this removes {format_backups(removed_backups) or 'none yet'}"
