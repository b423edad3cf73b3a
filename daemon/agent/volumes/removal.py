"""Deletes the data of volumes that somebody asked to be removed, and those without a name that nobody takes over.

A volume's data goes only when the cluster says that no task has it any more (`discard`), and the cluster forgets the
volume only when its host has said that the data is gone. Whatever else makes a volume disappear from the state (a
restored backup, a forced removal of this host) leaves its folder where it is.

A volume without a name is kept for the next task of its slot while the cluster remembers the one that had it last.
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
REST_S = 1.0  # tasks are forgotten many at a time


class VolumeRemover:
    """Follows the view; one deletion at a time, tried again until it has worked."""

    def __init__(self, volumes: LocalVolumes, view: HostView, reports: Reports) -> None:
        self._volumes = volumes
        self._view = view
        self._reports = reports
        self._discarded: set[str] = set()  # ids; the cluster has not forgotten them yet
        self._wake = trio.Event()
        self._look = trio.Event()

    def changed(self) -> None:
        """The view has changed in a way that concerns volumes."""
        self._wake.set()
        self._look.set()

    async def run(self) -> None:
        """Until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._follow_forgotten)
            await self._follow_discarded()

    async def _follow_discarded(self) -> None:
        while True:
            await self._wake.wait()
            self._wake = trio.Event()
            due = {
                volume.meta.id: volume
                for volume in self._view.volumes
                if volume.discard and not volume.HasField("claim")
            }
            self._discarded &= due.keys()
            for volume_id in sorted(due.keys() - self._discarded):
                name = f"{due[volume_id].app}/{due[volume_id].meta.name}"
                try:
                    await self._volumes.remove(volume_id)
                    logger.info("removed volume %s with its data", name)
                    self._discarded.add(volume_id)
                except (StorageFailure, OSError) as error:
                    logger.warning("volume %s cannot be removed: %s", name, error)
                    await trio.sleep(RETRY_S)
                    self._wake.set()
            self._reports.volumes_discarded(sorted(self._discarded))

    async def _follow_forgotten(self) -> None:
        while True:
            await self._look.wait()
            self._look = trio.Event()
            await self._remove_forgotten()
            await trio.sleep(REST_S)

    async def _remove_forgotten(self) -> None:
        if not (self._view.complete and self._view.names_logs):
            return
        try:
            for volume in await self._volumes.list(named=False):
                if volume.task_id and not self._view.keeps_log(volume.task_id):
                    await self._volumes.remove(volume.id)
        except (StorageFailure, OSError) as error:
            logger.warning("volumes of tasks that are forgotten cannot be removed: %s", error)
