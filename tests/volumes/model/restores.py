"""Runs the real restore of a backup on a host, with stand-ins for restic and for the database that loads a dump."""

from __future__ import annotations

import json
from pathlib import Path
from types import SimpleNamespace

from daemon.agent.tasks.restore_gate import RestoreGate
from daemon.operations.backup.data.restore import Restorer
from daemon.operations.backup.data.work import BackupContext
from proto.data_backups_pb2 import BackupHooks, BackupJob, BackupProgress, BackupResult, BackupRun
from proto.process import durable
from spec.volumes.backups import DUMP, STOPPED
from tests.volumes.model.cluster import Files
from tests.volumes.model.machine import Machine

_TASK_ID = "database"


def write_files(folder: Path, files: Files) -> None:
    folder.mkdir(exist_ok=True)
    for name, content in files.items():
        (folder / name).write_text(content)


class _Repository:
    def __init__(self, files: Files) -> None:
        self._files = files

    async def restore(self, _snapshot_id: str, folder: Path, *_options) -> None:
        write_files(folder / "data", self._files)

    async def dump(self, _snapshot_id: str, _path: str, write) -> None:
        await write(json.dumps(self._files).encode())


class _Database:
    def __init__(self, machine: Machine, gate: RestoreGate, volume_id: str) -> None:
        self._machine, self._gate, self._volume_id = machine, gate, volume_id

    async def load(self, _task_id: str, _hooks: BackupHooks, feed) -> list[str]:
        await feed(self._take)
        return []

    async def wait_ready(self, *_task) -> None:
        pass

    async def check(self, *_task, drill: bool) -> None:
        pass

    async def _take(self, dump: bytes) -> None:
        if stage := self._gate.stages.get(self._volume_id):
            write_files(stage.folder, json.loads(dump))
            return
        async with self._machine.serving.files(self._volume_id) as data:
            for each in data.iterdir():
                each.unlink()
            write_files(data, json.loads(dump))
            durable.sync_tree(data)


class _Restorer(Restorer):
    async def _ready_task(self, work, is_meant, has_failed=None):
        self.gate.held.add(_TASK_ID)
        return _TASK_ID, BackupHooks()


async def restore(machine: Machine, volume_id: str, files: Files, **options) -> BackupResult:
    """Restores a backup that has these files. `options` are fields of BackupRun."""
    run = BackupRun(id="run", replace=True, **options)
    run.restore.id, run.restore.kind = "backup", DUMP if run.load else STOPPED
    view, gate = machine.view, RestoreGate(machine.view, None)
    room = SimpleNamespace(host=machine.imports._host, run=lambda _work, attempt, _stop: attempt())  # it never grows
    restorer = _Restorer(
        view, machine.imports, _Database(machine, gate, volume_id), gate, machine.open.__contains__, room, None
    )
    work = BackupContext(BackupJob(run=run), BackupProgress(), view.volume(volume_id), _Repository(files), list)
    return await restorer.restore(work)
