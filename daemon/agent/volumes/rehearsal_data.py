"""Keeps the data that a rehearsal wrote on this host from being mistaken for that of any other cluster.

A *rehearsal* is a practice cluster that is made from a backup while the original runs. Its volumes have the ids of the
original's, and their folders stay when the host leaves. So the host records which volumes it had in a rehearsal, and
moves their folders to the trash once it belongs to a cluster that does not descend from that rehearsal. A *history* is
an id that a cluster gets each time it is made from a backup; `Cluster.histories` lists those that led to it.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from pathlib import Path

import trio

from daemon.agent.volumes.trash_notes import new_note
from daemon.node.host.view import HostView
from proto.process import durable
from proto.storage_pb2 import Trashed
from storage import erase
from storage.replica import set_aside

logger = logging.getLogger(__name__)

# a file in the first storage pool: the rehearsal's history id, then the ids of its volumes, one per line
RECORD = ".rehearsal"


class RehearsalData:
    """Tracks the data of a rehearsal on this host. `pools` are the folders of the host's pools."""

    def __init__(self, view: HostView, pools: Sequence[Path]) -> None:
        self._view = view
        self._pools = pools
        self._record_lines: list[str] | None = None  # None: not read yet

    async def update(self) -> int:
        """Updates the record from the leader's state, and returns how many folders it moved to the trash.

        Raises OSError.
        """
        if (cluster := self._view.cluster) is None:
            return 0
        if self._record_lines is None:
            self._record_lines = await trio.to_thread.run_sync(self._read)
        volume_ids = self._record_lines[1:]
        count = 0
        lines = []
        if self._record_lines and self._record_lines[0] not in cluster.histories:
            count = await trio.to_thread.run_sync(self._set_aside, volume_ids)
            volume_ids = []
        if cluster.rehearsal:
            lines = [cluster.histories[-1], *sorted({*volume_ids, *(volume.meta.id for volume in self._view.volumes)})]
        if lines != self._record_lines:
            await trio.to_thread.run_sync(self._write, lines)
            self._record_lines = lines
        return count

    def _read(self) -> list[str]:
        try:
            return (self._pools[0] / RECORD).read_text(errors="replace").split()
        except FileNotFoundError:
            return []

    def _write(self, lines: list[str]) -> None:
        if lines:
            durable.write(self._pools[0] / RECORD, "\n".join(lines).encode())
        else:
            erase.record(self._pools[0] / RECORD)
            durable.sync(self._pools[0])

    def _set_aside(self, volume_ids: Sequence[str]) -> int:
        folders = [
            pool / volume_id
            for pool in self._pools
            for volume_id in volume_ids
            if volume_id.replace("-", "").isalnum() and (pool / volume_id).exists()
        ]
        for folder in folders:
            new_path = set_aside(folder, new_note(Trashed.CAUSE_DIVERGED, folder.name))
            logger.warning("%s has the data of an earlier rehearsal; they are kept in %s", folder, new_path)
        return len(folders)
