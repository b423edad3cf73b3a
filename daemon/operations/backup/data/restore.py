"""Restores one backup into a volume of this host. Raises StorageFailure, Refused and OSError.

A staged restore builds the new data beside the old ones, and lets the service's own tasks start on them while they get
no traffic: once to load the dump, and once more to show that the result works. Only then do the two folders change
places, under the running task. The leader replaces the tasks whenever the host asks for it, and after any failure.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from pathlib import Path

import trio

from daemon.agent.tasks.restore_gate import RestoreGate, Stage
from daemon.agent.volumes.importing import VolumeImports
from daemon.node.errors import Refused
from daemon.node.host.view import HostView
from daemon.operations.backup.data.hooks import Hooks, TaskHooks
from daemon.operations.backup.data.retries import enter_phase
from daemon.operations.backup.data.room import RoomMaker
from daemon.operations.backup.data.work import DUMP_FILE, BackupContext
from daemon.state.anonymous_volumes import overwrite_refusal
from daemon.state.volumes import uses
from proto.data_backups_pb2 import BackupHooks, BackupResult, BackupRun
from proto.objects_pb2 import DESIRED_STATE_RUNNING, HEALTH_HEALTHY, Volume
from proto.process import durable
from proto.volume_data_pb2 import VolumeTarget
from spec.formatting import plural
from spec.volumes.backup_recipes import RECIPES, SUBPATH
from spec.volumes.backups import DUMP
from storage import file_dumps, initial_files, postgres_settings, server_folders, volume_import
from storage.errors import NotFound, StorageFailure
from storage.mount_sources import checked_folder
from storage.restic.process import ResticFailure, Write
from storage.trees import is_empty

POLL_S = 0.25
SETTLE_S = 3.0  # a service without a health check is ready at once
UNCHECKED_DRILL_S = 60.0  # for so long a drill watches a service that has no check at all
TASK_S_MAX = 600.0  # until a task is ready, or has stopped


@dataclass(frozen=True)
class Restorer:
    """Restores backups into volumes. `may_have` returns whether a task may still have processes on this host."""

    view: HostView
    imports: VolumeImports
    hooks: Hooks
    gate: RestoreGate
    may_have: Callable[[str], bool]
    room: RoomMaker

    async def restore(self, work: BackupContext) -> BackupResult:
        try:
            return await self.room.run(work, lambda: self._restore(work), lambda: self._stop(work, Stage(frozenset())))
        except (Refused, ResticFailure) as error:
            if not any(isinstance(cause, ResticFailure) for cause in (error, error.__cause__)):
                raise
            verify = f"`fairway backup verify --from {work.job.run.target}`"
            raise StorageFailure(f"{error}; run {verify}, which repairs what it can, and try again") from error

    async def _restore(self, work: BackupContext) -> BackupResult:
        run = work.job.run
        volume = work.volume
        target = VolumeTarget(app=volume.app, volume=volume.meta.name, volume_id=volume.meta.id, replace=run.replace)
        if run.staged:
            async with self.imports.beside(target) as path:
                await self.room.host.make_room(target.volume_id, run.restore.bytes)
                result = await self._restore_staged(work, path, target)
            await self.imports.wait_stored(result.trash_id)
            return result
        if run.path:
            return await self._restore_path(work, target)
        if run.load:
            return await self._load(work, await self._ready_task(work, lambda task_id: True))

        async def unpack(path: Path) -> None:
            await self.room.host.make_room(target.volume_id, run.restore.bytes)
            await _restore_as_files(work, path)

        return BackupResult(trash_id=(await self.imports.fill(target, unpack)).trash_id)

    async def _restore_path(self, work: BackupContext, target: VolumeTarget) -> BackupResult:
        run = work.job.run

        async def unpack(path: Path) -> None:
            fresh = await _unpack(work, path, [], run.path)
            await trio.to_thread.run_sync(durable.sync_tree, fresh.parent)

        target.path = run.path
        try:
            filled = await self.imports.fill(target, unpack)
        except Refused as error:
            if run.restore.kind != DUMP or not isinstance(error.__cause__, NotFound):
                raise
            advice = "for a database, restore the whole volume, or get the dump as a file with --as NAME and no --path"
            raise NotFound(f"{error} beside its dump; {advice}") from None
        result = BackupResult(trash_id=filled.trash_id)
        if filled.left_count:
            left = plural(filled.left_count, "existing file")
            result.warnings.append(f"only missing files came back; use --replace to overwrite the {left} too")
        return result

    async def _restore_staged(self, work: BackupContext, path: Path, target: VolumeTarget) -> BackupResult:
        run = work.job.run
        result = BackupResult()
        await self._check_data_inside(work, path)
        fresh = await _unpack(work, path, work.excluded() if run.load else [])
        loads = run.load and not await _unpack_file_dump(work, fresh)
        is_postgres = any(hook.recipe == "postgres" for hook in work.job.hooks.values())
        settings = await trio.to_thread.run_sync(postgres_settings.hold_back, fresh, is_postgres) if loads else None
        await trio.to_thread.run_sync(server_folders.make_subpaths, fresh, work.job.subpaths)
        async with self._stage(work) as stage:
            await self._stop(work, stage)
            if settings is not None:
                task_id, hooks = await self._start(work, stage, fresh)
                await self._check_data_inside(work, path)  # again, for a service that had no task before
                self.gate.end_checks(task_id)
                result = await self._load(work, (task_id, hooks))
                await self._stop(work, stage)
                result.warnings.extend(await trio.to_thread.run_sync(postgres_settings.put_back, fresh, settings))
            await trio.to_thread.run_sync(durable.sync_tree, fresh.parent)
            task_id, hooks = await self._start(work, stage, fresh)
            await self.hooks.check(task_id, hooks, drill=bool(run.drill_of))
            result.unchecked = not _is_checked(work, task_id, hooks)
            await trio.sleep(UNCHECKED_DRILL_S if result.unchecked and run.drill_of else SETTLE_S)
            if task_id not in self.gate.held:
                raise StorageFailure("its service has not stayed healthy on the restored data")
            if not work.volume.backup_status.loading:
                result.trash_id = await self.imports.keep_replaced(target, path)
            volume_import.put_in_place(path, replace=True)
            stage.folder = path
        with trio.CancelScope(shield=True):
            await trio.to_thread.run_sync(volume_import.commit, path)
        return result

    async def _check_data_inside(self, work: BackupContext, path: Path) -> None:
        """Raises StorageFailure if the volume is empty while the loading task has data in an anonymous one. That is
        then where the load would go, and only the volume's own data are set aside."""
        run = work.job.run
        task_ids = {task_id for task_id, hooks in work.hooked() if hooks.HasField("load")}
        if not run.load or work.volume.backup_status.loading:
            return
        for other in [volume for volume in self.view.volumes if volume.anonymous.task_id in task_ids]:
            if other.meta.created_unix_ms <= run.started_unix_ms and await trio.to_thread.run_sync(is_empty, path):
                async with self.room.serving.files(other.meta.id) as data:
                    if not await trio.to_thread.run_sync(initial_files.is_unwritten, data):
                        raise StorageFailure(overwrite_refusal(other))

    @contextlib.asynccontextmanager
    async def _stage(self, work: BackupContext) -> AsyncIterator[Stage]:
        job = work.job
        volume_id = work.volume.meta.id
        stage = self.gate.stages[volume_id] = Stage(
            frozenset(filter(lambda key: _takes_part(job.run, job.hooks[key]), job.hooks))
        )
        try:
            yield stage
        except Exception:
            with contextlib.suppress(StorageFailure):
                await self._stop(work, stage)  # or it would write to the folder while that is removed
            raise
        finally:
            del self.gate.stages[volume_id]

    async def _stop(self, work: BackupContext, stage: Stage) -> None:
        """Asks the leader to replace the volume's tasks. Their successors wait until the stage has a folder."""
        enter_phase(work.progress, "stopping the service")
        stage.folder = None
        work.progress.restarts += 1

        def has_stopped() -> bool:
            run = (self.view.volume(work.volume.meta.id) or Volume()).backup_status.run
            tasks = (task for task in self.view.tasks if uses(task, work.volume))
            going = {task.meta.id for task in tasks if task.desired != DESIRED_STATE_RUNNING} | stage.task_ids
            heard = run.id != work.job.run.id or run.restarts >= work.progress.restarts
            return heard and not any(map(self.may_have, going))

        with trio.move_on_after(TASK_S_MAX):
            while not has_stopped():  # noqa: ASYNC110 only during a restore
                await trio.sleep(POLL_S)
            return
        raise StorageFailure(f"its tasks have not stopped within {TASK_S_MAX / 60:.0f} minutes")

    async def _start(self, work: BackupContext, stage: Stage, folder: Path) -> TaskHooks:
        def has_failed() -> bool:
            """Leaves other causes than a lack of space to the leader, which ends the restore."""
            return work.progress.short_of_space and not all(map(self.may_have, stage.task_ids - earlier))

        stage.folder, earlier = folder, {*stage.task_ids}
        return await self._ready_task(work, stage.task_ids.__contains__, has_failed)

    async def _ready_task(
        self, work: BackupContext, is_meant: Callable[[str], bool], has_failed: Callable[[], bool] = lambda: False
    ) -> TaskHooks:
        enter_phase(work.progress, "waits until the service is healthy")
        with trio.move_on_after(TASK_S_MAX):
            while True:
                if has_failed():
                    raise StorageFailure("its service has ended on the restored data")
                ready = {user.task.meta.id for user in work.users() if user.status.ready} | self.gate.held
                for task_id, hooks in work.hooked():
                    if task_id in ready and is_meant(task_id) and _takes_part(work.job.run, hooks):
                        return task_id, hooks
                await trio.sleep(POLL_S)
        why = next((f" ({user.status.message})" for user in work.users() if user.status.message), "")
        raise StorageFailure(f"no task of its service has become healthy within {TASK_S_MAX / 60:.0f} minutes{why}")

    async def _load(self, work: BackupContext, loading: TaskHooks) -> BackupResult:
        tell = enter_phase(work.progress, "loading")

        async def feed(write: Write) -> None:
            async def counting(data: bytes) -> None:
                await write(data)
                tell(work.progress.bytes + len(data), 0)

            await work.repository.dump(work.job.run.restore.id, f"/{DUMP_FILE}", counting)

        notes = await self.hooks.load(*loading, feed)
        return BackupResult(bytes=work.progress.bytes, warnings=notes)


def _takes_part(run: BackupRun, hooks: BackupHooks) -> bool:
    """Returns whether the service with these hooks takes part in the restore."""
    return hooks.HasField("load") or not run.load


def _is_checked(work: BackupContext, task_id: str, hooks: BackupHooks) -> bool:
    """Returns whether a health check, a probe or a command has shown that the task works."""
    asks_server = hooks.recipe in RECIPES and bool(RECIPES[hooks.recipe].ready)
    has_command = asks_server or (bool(work.job.run.drill_of) and hooks.HasField("check"))
    return has_command or any(
        user.status.health == HEALTH_HEALTHY for user in work.users() if user.task.meta.id == task_id
    )


async def _unpack(work: BackupContext, path: Path, exclude: list[str], only: str = "") -> Path:
    """Puts the files of the backup beside the volume's data at `path`, and returns their folder."""
    snapshot = work.job.run.restore
    fresh = await trio.to_thread.run_sync(volume_import.make_beside, path)
    if files_id := snapshot.files_id if snapshot.kind == DUMP else snapshot.id:
        tell = enter_phase(work.progress, "restoring")
        top = f"/{fresh.name}/"
        await work.repository.restore(
            files_id, fresh.parent, tell, [top + pattern for pattern in exclude], only and top + only
        )
    if snapshot.kind == DUMP or only:
        await trio.to_thread.run_sync(volume_import.make_top, path)
    await trio.to_thread.run_sync(checked_folder, fresh)
    return fresh


async def _download_dump(work: BackupContext, fresh: Path) -> Path:
    """Puts the dump beside the restored files in `fresh`, and returns its path."""
    tell = enter_phase(work.progress, "restoring the dump")
    await work.repository.restore(work.job.run.restore.id, fresh.parent, tell)
    return fresh.with_name(DUMP_FILE)


async def _unpack_file_dump(work: BackupContext, fresh: Path) -> bool:
    """Unpacks a dump that consists of files, and returns whether it is one. Such a service keeps its own database: if
    it started without that, it might fail, or delete the files that no row refers to."""
    hooks = next((hook for _, hook in sorted(work.job.hooks.items()) if hook.HasField("load")), BackupHooks())
    names = RECIPES[hooks.recipe].file_names if hooks.recipe in RECIPES else ()
    if not names or SUBPATH not in hooks.load.environment:  # an older leader does not say where they belong
        return False
    dump = await _download_dump(work, fresh)
    subpath = hooks.load.environment[SUBPATH]
    await trio.to_thread.run_sync(file_dumps.put_files, dump, fresh, subpath, names)
    return True


async def _restore_as_files(work: BackupContext, path: Path) -> None:
    """Restores the backup as plain files; a dump becomes one file among the others."""
    fresh = await _unpack(work, path, [])
    snapshot = work.job.run.restore
    if snapshot.kind == DUMP:
        await trio.to_thread.run_sync(volume_import.add_file, await _download_dump(work, fresh), fresh)
    await trio.to_thread.run_sync(durable.sync_tree, fresh.parent)
