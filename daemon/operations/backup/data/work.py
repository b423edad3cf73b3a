"""Defines the context of a backup or restore on the host of its volume."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from daemon.agent.tasks.runner import TaskRunner
from daemon.operations.backup.data.hooks import TaskHooks
from daemon.state.volumes import uses
from proto.data_backups_pb2 import BackupJob, BackupProgress
from proto.objects_pb2 import Volume
from storage.restic.repository import Repository

DUMP_FILE = "dump"


@dataclass(frozen=True)
class BackupContext:
    """Holds the inputs of one run. `running` returns the tasks whose containers are running."""

    job: BackupJob
    progress: BackupProgress
    volume: Volume
    repository: Repository
    running: Callable[[], Sequence[TaskRunner]]

    def users(self) -> list[TaskRunner]:
        found = (each for each in self.running() if uses(each.task, self.volume))
        return sorted(found, key=lambda each: each.task.meta.id)

    def hooked(self) -> list[TaskHooks]:
        tasks = (each.task for each in self.users())
        hooks = self.job.hooks
        return [(each.meta.id, hooks[each.service_id]) for each in tasks if each.service_id in hooks]

    def excluded(self) -> list[str]:
        return sorted({pattern for hooks in self.job.hooks.values() for pattern in hooks.exclude})
