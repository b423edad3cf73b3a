"""Connects the volumes that follow a project's folder with the leader's questions and with this host's trash."""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator

import trio

from daemon.agent.volumes.inner_trash import list_replaced
from daemon.agent.volumes.role import VolumeHost
from daemon.agent.volumes.serving import VolumeServing
from daemon.agent.volumes.trash_notes import new_note
from daemon.node.errors import Kind, Refused
from proto.shipped_pb2 import CompareVolumeRequest, VolumeDifferences
from proto.storage_pb2 import FoundVolume, Trashed
from spec.volumes.storage import MEMORY
from storage.errors import StorageFailure
from storage.project_sync import KEPT_REPORTED_MAX
from storage.volumes import LocalVolumes


class ProjectFolders:
    def __init__(self, host: VolumeHost, volumes: LocalVolumes, serving: VolumeServing) -> None:
        self._host = host
        self._volumes = volumes
        self._serving = serving
        volumes.replacing_files = self._replacing_files

    async def compare(self, request: CompareVolumeRequest) -> VolumeDifferences:
        """Returns what a deploy of these files would do to the volume. Raises Refused."""
        try:
            async with self._serving.files(request.volume_id) as data:
                differences = await self._volumes.compare(data, request.tree)
        except (StorageFailure, OSError) as error:
            raise Refused(f"the volume cannot be read: {error}", Kind.NOT_POSSIBLE) from error
        differences.kept_count = len(differences.kept)
        if not request.tree.HasField("facts"):
            del differences.kept[KEPT_REPORTED_MAX:]
        return differences

    @contextlib.asynccontextmanager
    async def _replacing_files(self, volume_id: str) -> AsyncIterator[FoundVolume | None]:
        volume = self._host.view.volume(volume_id)
        if volume is not None and volume.storage.driver == MEMORY:
            yield None
            return
        note = new_note(Trashed.CAUSE_DEPLOYED, volume or volume_id)
        try:
            yield note
        finally:
            if note.trash.path:  # the entry was made
                self._host.disks.note_set_aside()
                if (role := self._host.roles.get(volume_id)) is not None:
                    with trio.CancelScope(shield=True):
                        await list_replaced(role)
