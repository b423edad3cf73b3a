"""What the next daemon must know of a task, and containerd cannot tell it.

A container without a process looks the same before its start and during its removal. The notes are in memory: they
outlive the daemon, and after a power cut none is left that might be out of date.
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
_END = ".end"  # beside the task's folder, which may be removed before the leader has heard of the end


@dataclass(frozen=True)
class SavedTaskState:
    folder: Path  # `TaskFolders.notes`

    def note_making(self, task_id: str) -> None:
        """Before its container is made. Raises OSError."""
        (self.folder / task_id).mkdir(parents=True, exist_ok=True)
        (self.folder / task_id / _UNSTARTED).touch()

    def note_starting(self, task_id: str) -> None:
        """Before its program may run. Raises OSError."""
        (self.folder / task_id / _UNSTARTED).unlink(missing_ok=True)

    def unstarted(self, task_id: str) -> bool:
        """Whether its container, if it has one, is known not to have run its program."""
        return (self.folder / task_id / _UNSTARTED).exists()

    def note_end(self, task_id: str, status: TaskStatus) -> None:
        """Before its container is removed. A failure is logged: the task goes all the same."""
        try:
            self.folder.mkdir(parents=True, exist_ok=True)  # a reboot removes it
            (self.folder / f"{task_id}{_END}").write_bytes(status.SerializeToString())
        except OSError as error:
            logger.warning("how task %s ended cannot be noted: %s", task_id, error)

    def end(self, task_id: str) -> TaskStatus | None:
        """How it ended; None where that was not noted."""
        try:
            status = TaskStatus.FromString((self.folder / f"{task_id}{_END}").read_bytes())
        except (OSError, DecodeError):
            return None
        return status if status.state in ENDED else None

    def keep_ends(self, task_ids: Collection[str]) -> None:
        """Forgets the ends of all other tasks. Raises OSError."""
        for path in self.folder.glob(f"*{_END}"):
            if path.stem not in task_ids:
                path.unlink()
