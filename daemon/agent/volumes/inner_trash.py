"""Lists, measures and deletes the entries of the trash that lie within a mounted volume.

A `Role` is this host's handler of one volume.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from functools import partial

import trio

from daemon.agent.volumes.role import Role
from daemon.agent.volumes.trash_notes import new_note
from daemon.state.claims import DELETE, MEASURE
from proto.storage_pb2 import Replaced, Trashed
from spec.volumes.storage import CSI, IMAGE, full_name
from spec.volumes.trash import inner_entries
from storage.errors import StorageFailure
from storage.mount_sources import checked_folder
from storage.trash import delete_inner, inner, take_in_old_folders
from storage.trees import size_bytes

logger = logging.getLogger(__name__)


async def list_replaced(role: Role) -> None:
    """Reports the volume's earlier contents that were replaced.

    A volume without a file system of its own keeps them in its storage pool instead.
    """
    role.host.disks.note_set_aside()
    if role.volume.storage.driver not in (IMAGE, CSI):
        return
    top = role.driver.data.parent

    def read_entries() -> Replaced:
        take_in_old_folders(top, partial(new_note, Trashed.CAUSE_REPLACED, role.volume))
        replaced = Replaced(entries=[record for _, record in inner(top).values()])
        checked_folder(role.driver.data)  # the volume may have been unmounted because its lease expired
        return replaced

    try:
        role.report.replaced.CopyFrom(await trio.to_thread.run_sync(read_entries))
    except (StorageFailure, OSError) as error:
        logger.warning("the trash of volume %s cannot be read: %s", full_name(role.volume), error)
    role.changed.set()


def trash_steps(role: Role) -> dict[str, Callable[[], Awaitable[str | None]]]:
    """Returns the deletions and measurements that are due, by the key under which each result is reported."""
    steps: dict[str, Callable[[], Awaitable[str | None]]] = {}
    for entry in inner_entries(role.volume):
        if entry.snapshot is None and entry.record.end:
            steps[DELETE + entry.id] = partial(_delete, role, entry.id)
        elif entry.snapshot is not None and not (entry.record.end or entry.record.HasField("size_bytes")):
            steps[MEASURE + entry.id] = partial(_measure, role, entry.snapshot.id)
    return steps


async def roll_back(role: Role) -> None:
    """Restores the requested snapshot, unless the present data could not be saved first."""
    request = role.volume.restore
    if request.kept_snapshot_id and request.kept_snapshot_id not in await role.driver.points():
        reason = role.report.failed.get(request.kept_snapshot_id, "their snapshot is missing")
        raise StorageFailure(f"its present data cannot be put into the trash: {reason}")
    await role.driver.roll_back(request.snapshot.handle)


async def _delete(role: Role, entry_id: str) -> None:
    await trio.to_thread.run_sync(delete_inner, role.driver.data.parent, entry_id)
    await list_replaced(role)


async def _measure(role: Role, snapshot_id: str) -> str:
    return str(await trio.to_thread.run_sync(size_bytes, role.driver.data_at(snapshot_id)))
