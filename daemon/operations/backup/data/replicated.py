"""Decides which volume of a service with a primary gets the dump. Pure.

All its tasks have the same data, so only the primary dumps them. The dump is a backup of the primary's volume.
"""

from __future__ import annotations

from daemon.node.errors import Kind, Refused
from daemon.operations.backup.data.jobs import hooks_of
from daemon.state.draft import Draft
from daemon.state.primaries import primaries
from daemon.state.volumes import uses
from proto.data_backups_pb2 import BackupSnapshot
from proto.objects_pb2 import Service, Volume
from proto.rules.primary import has_primary_probe
from raft.store import Store
from spec.formatting import utc_text
from spec.volumes.backups import DUMP
from spec.volumes.storage import full_name

NO_PRIMARY = "is dumped by the primary of its service, and there is none"


def dumped_volume(store: Store, volume: Volume) -> Volume | None:
    """Returns the volume whose backup stands for this one now: itself or the primary's. None: there is no primary."""
    if (service := _replicating_service(store, volume)) is None or not service.spec.replicas:
        return volume
    claimants = primaries(store, service.meta.id)
    return next((each for each in _of_slots(store, volume) if len(claimants) == 1 and uses(claimants[0], each)), None)


def pass_on_debt(draft: Draft, standby: Volume, primary: Volume) -> None:
    """Makes the primary's volume due if the standby's still owes a dump, as after a failover during one."""
    owed_since_unix_ms, status = standby.backup_status.owed_since_unix_ms, primary.backup_status
    if owed_since_unix_ms > max(status.good.snapshot.unix_ms, status.run.started_unix_ms):
        edited = draft.edit(primary).backup_status
        edited.due_unix_ms = min(edited.due_unix_ms, draft.now_unix_ms)
        draft.wake_at(draft.now_unix_ms)


def check_newest(store: Store, volume: Volume, chosen: BackupSnapshot) -> None:
    """Raises Refused if a later primary has made a newer dump than the one that a restore would take by default."""
    if chosen.kind != DUMP or _replicating_service(store, volume) is None:
        return
    newest = max(_of_slots(store, volume), key=lambda each: each.backup_status.good.snapshot.unix_ms)
    if newest.meta.id != volume.meta.id and newest.backup_status.good.snapshot.unix_ms > chosen.unix_ms:
        raise Refused(
            f"the last dump of volume {full_name(volume)} is of {utc_text(chosen.unix_ms)}, and a later primary has "
            f"made a newer one: restore volume {full_name(newest)}, or choose this one with --backup",
            Kind.NOT_POSSIBLE,
        )


def _replicating_service(store: Store, volume: Volume) -> Service | None:
    if not volume.meta.name.rpartition(".")[2].isdecimal():
        return None
    dumping = (service for service, hooks in hooks_of(store, volume) if hooks.HasField("dump"))
    return next((service for service in dumping if has_primary_probe(service.spec)), None)


def _of_slots(store: Store, volume: Volume) -> list[Volume]:
    stem = volume.meta.name.rpartition(".")[0]
    beside = store.table(Volume).by("app", (volume.meta.tenant, volume.app))
    return [each for each in beside if each.meta.name.rpartition(".")[0] == stem]
