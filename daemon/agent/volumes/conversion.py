"""Runs the steps of `volume convert` on the volume's host. storage/conversion.py does the work.

A `Role` is this host's handler of one volume.
"""

from __future__ import annotations

from daemon.agent.volumes.role import Role
from daemon.agent.volumes.trash_notes import new_note
from proto.objects_pb2 import Volume
from proto.storage_pb2 import Claim, FoundVolume, Trashed
from spec.volumes.trash import inner_entries
from storage import conversion
from storage.drivers.driver import Driver


def _target_driver(role: Role) -> Driver:
    """Returns the driver of the new storage.

    Once the cluster has switched to the new storage, `volume.conversion.pool` names the old storage pool. Only the
    returned driver's folder matters then, and it is the volume's old folder.
    """
    volume = role.volume
    converted = Volume(meta=volume.meta, app=volume.app, storage=volume.conversion.storage)
    converted.claim.CopyFrom(Claim(number=volume.claim.number))
    return role.host.disks.driver(converted, volume.conversion.pool)


async def copy(role: Role) -> None:
    """Copies a mounted, unused volume into its new storage."""
    request = role.volume.conversion
    await role.host.evictor.free_pool(request.pool, request.storage.size_bytes or role.driver.used_bytes() or 0)
    await conversion.copy_into(role.driver, _target_driver(role), role.volume.conversion.id)


async def finish(role: Role) -> None:
    """Puts the new data in place, if the cluster has switched to it."""
    if role.volume.conversion.copied:
        await conversion.replace_old(
            _target_driver(role).folder, role.driver, role.volume.conversion.id, _trash_note(role.volume)
        )
        role.host.disks.note_set_aside()


def _trash_note(volume: Volume) -> FoundVolume | None:
    """Returns the record with which the old disk image moves to the trash, or None if it holds no trash entries.

    Copying those entries to the new storage would keep tasks waiting.
    """
    if not inner_entries(volume):
        return None
    note = new_note(Trashed.CAUSE_CONVERTED, volume)
    note.snapshots.extend(volume.snapshots)
    note.replaced.CopyFrom(volume.replaced)
    return note


async def discard(role: Role) -> None:
    """Removes any data outside the volume's own folder, before the volume is deleted."""
    await finish(role)
    if role.volume.HasField("conversion") and not role.volume.conversion.copied:
        await conversion.discard(_target_driver(role))
