"""Saves the task state that the daemon needs after a restart and cannot get from containerd.

A container without a process looks the same before its start and during its removal. The marker files are on a tmpfs:
they outlive the daemon, and no stale ones survive a power cut.
"""

from __future__ import annotations

import logging
from collections.abc import Collection
from dataclasses import dataclass
from pathlib import Path

from google.protobuf.message import DecodeError

from daemon.agent.tasks.plan import ENDED
from proto.objects_pb2 import TaskStatus

logger = logging.getLogger(__name__)

_UNSTARTED = "unstarted"
_NEW_VOLUME = "new-volume"
# suffix of the file with the final status; it is beside the task's folder, which may be removed before the leader has
# received that status
_END = ".end"


@dataclass(frozen=True)
class SavedTaskState:
    folder: Path  # has a subfolder of marker files for each task id

    def note_creating(self, task_id: str) -> None:
        """Marks the task as unstarted, before its container is created. Raises OSError."""
        (self.folder / task_id).mkdir(parents=True, exist_ok=True)
        (self.folder / task_id / _UNSTARTED).touch()

    def note_starting(self, task_id: str) -> None:
        """Clears the unstarted mark, before the task's program may run. Raises OSError."""
        (self.folder / task_id / _UNSTARTED).unlink(missing_ok=True)

    def unstarted(self, task_id: str) -> bool:
        """Returns whether the task's container, if it has one, is known not to have run its program."""
        return (self.folder / task_id / _UNSTARTED).exists()

    def note_new_volume(self, task_id: str) -> None:
        """Marks a task that is being created as the first on one of its volumes. Raises OSError."""
        (self.folder / task_id / _NEW_VOLUME).touch()

    def has_new_volume(self, task_id: str) -> bool:
        return (self.folder / task_id / _NEW_VOLUME).exists()

    def note_end(self, task_id: str, status: TaskStatus) -> None:
        """Saves the final status before the container is removed. A failure is only logged."""
        try:
            self.folder.mkdir(parents=True, exist_ok=True)  # a reboot removes it
            (self.folder / f"{task_id}{_END}").write_bytes(status.SerializeToString())
        except OSError as error:
            logger.warning("how task %s ended cannot be noted: %s", task_id, error)

    def end(self, task_id: str) -> TaskStatus | None:
        """Returns the task's final status, or None if none was saved."""
        try:
            status = TaskStatus.FromString((self.folder / f"{task_id}{_END}").read_bytes())
        except (OSError, DecodeError):
            return None
        return status if status.state in ENDED else None

    def keep_ends(self, task_ids: Collection[str]) -> None:
        """Deletes the final statuses of all other tasks. Raises OSError."""
        for path in self.folder.glob(f"*{_END}"):
            if path.stem not in task_ids:
                path.unlink()
