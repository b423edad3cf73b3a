"""Prunes the folder of a volume that the cluster does not know."""

from __future__ import annotations

import trio

from daemon.agent.volumes.trash_notes import new_note
from daemon.node.host.view import HostView
from proto.storage_pb2 import Trashed
from storage.replica import set_aside
from storage.volumes import LocalVolumes


async def prune_volume(volumes: LocalVolumes, view: HostView, volume_id: str) -> None:
    """Moves the folder to the trash unless a project has all its files."""
    if not view.has_trash or await volumes.unchanged([volume_id]):
        await volumes.remove(volume_id)
        return
    await trio.to_thread.run_sync(set_aside, volumes.path(volume_id).parent, new_note(Trashed.CAUSE_PRUNED, volume_id))
