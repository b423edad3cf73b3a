"""Remembers, outside the state folder, that this host is a member and on which disk its state is. All calls block.

Without that, a host whose disk is missing at boot would look new, or would start from the old copy of its state that
lies under the mount point. The state folder counts how often it has moved, which tells such a copy from the state.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import logging
from collections.abc import Callable
from dataclasses import asdict, dataclass, replace
from pathlib import Path

from daemon.node.config.sections import HostConfig
from proto.process import durable
from storage import mount_table

logger = logging.getLogger(__name__)

_MOVES = "moves"


@dataclass(frozen=True)
class Record:
    machine_id: str
    cluster_name: str
    node_name: str
    state_folder: str
    mount_point: str
    source: str  # such as /dev/sdb1
    inode: int
    moves: int = 0


class StateDisk:
    """`folder` stays when the state moves. Nothing is remembered on a host that lacks it."""

    def __init__(self, host: HostConfig, folder: Path, machine_id: Callable[[], str]) -> None:
        self._state_folder = host.state_folder
        self._machine_id = machine_id
        # Daemons that share a machine differ in their run folders.
        self._file = folder / f"member-{hashlib.sha256(bytes(host.run_folder)).hexdigest()[:8]}.json"

    def record(self) -> Record | None:
        """Returns None on a host that is no member, or whose system disk is a copy of another's."""
        with contextlib.suppress(OSError, ValueError, TypeError):
            record = Record(**json.loads(self._file.read_text()))
            return record if record.machine_id == self._machine_id() else None
        return None

    def note_entered(self, cluster_name: str, node_name: str) -> None:
        if not self._file.parent.is_dir():
            return
        try:
            mount = mount_table.mount_of(folder := self._state_folder)
            place = str(folder), str(mount.point), mount.source, folder.stat().st_ino
            record = Record(self._machine_id(), cluster_name, node_name, *place, self._moves())
            earlier = self.record()
            if earlier is not None and (_location(earlier) != _location(record) or record.moves < earlier.moves):
                record = replace(record, moves=max(record.moves, earlier.moves) + 1)
                durable.write(folder / _MOVES, f"{record.moves}\n".encode())
            if record != earlier:
                durable.write(self._file, f"{json.dumps(asdict(record))}\n".encode())
        except OSError as error:  # a full disk must not keep the host out of its cluster
            logger.warning("%s cannot be written: %s", self._file, error.strerror)

    def forget(self) -> None:
        """Raises OSError."""
        if self._file.exists():
            self._file.unlink()
            durable.sync(self._file.parent)

    def why_elsewhere(self, has_identity: bool) -> str:
        """Returns why this member's state is known to be somewhere else, and how to get it back; or else ""."""
        if (record := self.record()) is None or (has_identity and self._moves() >= record.moves):
            return ""
        member = f"it is {record.node_name} of the cluster {record.cluster_name}"
        found = "an old copy of its state" if has_identity else "no state"
        problem = f"{member}, but {self._state_folder} has {found}"
        if not self._is_mounted(record):
            problem += f": the disk {record.source} is not mounted at {record.mount_point}. Mount it"
        elif record.state_folder != str(self._state_folder):
            problem += f": that was last in {record.state_folder}. Correct state_folder in [host], and restart fairwayd"
        elif has_identity:
            problem += f": that was last on {record.source}. Put it back"
        else:
            return ""
        return f"{problem}. To go on with the old copy, delete {self._file}" if has_identity else problem

    def _is_mounted(self, record: Record) -> bool:
        return any(str(mount.point) == record.mount_point for mount in mount_table.mounts().values())

    def _moves(self) -> int:
        with contextlib.suppress(OSError, ValueError):
            return int((self._state_folder / _MOVES).read_text())
        return 0


def _location(record: Record) -> tuple[str, str, int]:
    """Leaves out the source, since disks may get other names at each boot."""
    return record.state_folder, record.mount_point, record.inode
