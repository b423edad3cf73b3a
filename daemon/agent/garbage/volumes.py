"""Prunes the folder of a volume that the cluster does not know."""

from __future__ import annotations

import trio

from daemon.agent.volumes.trash_notes import new_note
from daemon.node.host.view import HostView
from proto.storage_pb2 import Trashed
from storage.replica import has_content, set_aside
from storage.volumes import LocalVolumes


async def prune_volume(volumes: LocalVolumes, view: HostView, volume_id: str) -> None:
    """Moves the folder to the trash, where removed data are retained on the host for a while.

    Deletes it instead if there is no trash, or if it is empty or still has only its initial data.
    """
    folder = volumes.path(volume_id).parent
    can_keep = view.has_trash and await trio.to_thread.run_sync(has_content, folder)
    if not can_keep or await volumes.unchanged([volume_id]):
        await volumes.remove(volume_id)
        return
    await trio.to_thread.run_sync(set_aside, folder, new_note(Trashed.CAUSE_PRUNED, volume_id))
