"""Deletes volumes that are plain folders, when they are purged from the trash or removed without going there.

A volume's data is deleted only when the cluster says that no task uses it any more (`discard`), and the cluster
forgets the volume only after its host has confirmed the deletion. If a volume disappears from the state in any other
way (a restored backup, a forced removal of this host), its folder stays.
"""

from __future__ import annotations

import logging

import trio

from daemon.agent.reports import Reports
from daemon.node.host.view import HostView
from storage.errors import StorageFailure
from storage.volumes import LocalVolumes

logger = logging.getLogger(__name__)

RETRY_S = 5.0


class VolumeRemover:
    """Deletes the volumes that the leader marks for deletion, one at a time, retrying until it succeeds."""

    def __init__(self, volumes: LocalVolumes, view: HostView, reports: Reports) -> None:
        self._volumes = volumes
        self._view = view
        self._reports = reports
        self._discarded: set[str] = set()  # ids of deleted volumes that the cluster has not forgotten yet
        self._wake = trio.Event()

    def changed(self) -> None:
        """Signals a change of the view that may affect volumes."""
        self._wake.set()

    async def run(self) -> None:
        """Runs until cancelled."""
        while True:
            await self._wake.wait()
            self._wake = trio.Event()
            to_delete = {
                volume.meta.id: volume
                for volume in self._view.volumes
                if volume.discard and not volume.HasField("claim")
            }
            self._discarded &= to_delete.keys()
            for volume_id in sorted(to_delete.keys() - self._discarded):
                name = f"{to_delete[volume_id].app}/{to_delete[volume_id].meta.name}"
                try:
                    await self._volumes.remove(volume_id)
                    logger.info("removed volume %s with its data", name)
                    self._discarded.add(volume_id)
                except (StorageFailure, OSError) as error:
                    logger.warning("volume %s cannot be removed: %s", name, error)
                    await trio.sleep(RETRY_S)
                    self._wake.set()
            self._reports.volumes_discarded(sorted(self._discarded))
