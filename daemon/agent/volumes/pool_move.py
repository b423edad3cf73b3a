"""Copies the default pool, the folder with this host's volumes, to another disk while nothing writes to it.

The old folder stays as it is. The host takes a volume's copy into use as it would any other (catch_up.py).
"""

from __future__ import annotations

import contextlib
import os
import shutil
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

import trio
from trio.to_thread import run_sync

from daemon.agent.volumes.mount_guard import BEING_MOVED, REMOTE
from daemon.agent.volumes.role import VolumeHost
from proto.process import durable
from spec.formatting import bytes_text
from spec.volumes.storage import DEFAULT_POOL
from storage import erase, mount_table, relocation
from storage.errors import StorageFailure
from storage.trees import size_bytes

PROGRESS_S = 1.0
POLL_INTERVAL_S = 0.1
_STAGING = ".incoming-volumes"
_IN_MEMORY = ("tmpfs", "ramfs")


class PoolMove:
    """Methods raise StorageFailure or OSError."""

    def __init__(self, host: VolumeHost, target: Path) -> None:
        self.source = host.disks.places[DEFAULT_POOL].path
        self.target = target
        self._host = host

    def check(self) -> int:
        """Returns the bytes to copy, if the target can take them. Blocks."""
        target = self.target.resolve()
        for folder in map(Path.resolve, self._host.disks.folders):
            if target.is_relative_to(folder) or folder.is_relative_to(target):
                raise StorageFailure(f"it overlaps {folder}, which has volumes now")
        if not target.parent.is_dir():
            raise StorageFailure(f"there is no folder {target.parent}; is its disk mounted?")
        if target.exists() and {*os.listdir(target)} - {"lost+found", _STAGING}:  # noqa: PTH208
            raise StorageFailure("it is not empty")
        if mount_table.mount_of(self._existing).file_system in _IN_MEMORY:
            raise StorageFailure("it is in memory, so a reboot would lose the volumes")
        if self._host.mounts.unsettled:
            raise StorageFailure("a volume is not where its tasks write; see `fairway doctor`")
        needed_bytes = sum(size_bytes(entry) for entry in self._entries())
        if needed_bytes > (free_bytes := shutil.disk_usage(self._existing).free):
            raise StorageFailure(
                f"the volumes take {bytes_text(needed_bytes)}, but it has {bytes_text(free_bytes)} free"
            )
        return needed_bytes

    def is_same_disk(self) -> bool:
        """Blocks."""
        return self._existing.stat().st_dev == self.source.stat().st_dev

    async def task_ids(self) -> set[str]:
        """Returns the tasks that have mounted anything in the pool."""
        uses = self._host.mounts.records.uses.values()
        task_ids = {task_id for use in uses if use.pool == DEFAULT_POOL for task_id in use.tasks}
        with contextlib.suppress(FileNotFoundError):
            names = [path.name for path in await trio.Path(self.source / REMOTE).iterdir()]
            task_ids.update(filter(self._host.has_task, names))
        return task_ids

    @contextlib.asynccontextmanager
    async def copied(self, progress: Callable[[int], Awaitable[None]]) -> AsyncIterator[None]:
        """Enters the block with a complete copy. Unless the block fails, the pool stays closed for good.

        `progress` takes the number of bytes copied.
        """
        guard = self._host.mounts
        staging = self.target / _STAGING
        guard.moving_pool = DEFAULT_POOL
        try:
            await self._end_writes()
            await run_sync(self._prepare, staging)
            await self._copy(staging, progress)
            await run_sync(self._settle, staging)
            yield
        except BaseException:
            guard.moving_pool = ""
            guard.changed.set()
            with trio.CancelScope(shield=True):
                await run_sync(erase.scratch, staging)
            raise

    @property
    def _existing(self) -> Path:
        return self.target if self.target.exists() else self.target.parent

    def _entries(self) -> list[Path]:
        skipped = (REMOTE, erase.REMOVING, ".incoming", "lost+found")
        return sorted(entry for entry in self.source.iterdir() if not entry.name.startswith(skipped))

    async def _end_writes(self) -> None:
        """Lets backups and restores finish first, since they may need their volume's tasks."""
        host = self._host
        while host.pins:  # noqa: ASYNC110 no event
            await trio.sleep(POLL_INTERVAL_S)
        while task_ids := await self.task_ids():
            for task_id in task_ids:
                host.mounts.stop_task(task_id, f"stopped, because {BEING_MOVED}")
            await trio.sleep(POLL_INTERVAL_S)
        for role in [*host.roles.values()]:
            if role.volume.HasField("claim") and role.is_being_moved:
                async with role.lock:
                    await role.unmount()

    def _prepare(self, staging: Path) -> None:
        durable.make_folder(self.target)
        self.target.chmod(0o711)  # tasks' users may traverse it, but not list it
        erase.scratch(staging)
        staging.mkdir(mode=0o700)

    async def _copy(self, staging: Path, progress: Callable[[int], Awaitable[None]]) -> None:
        used_bytes = (await run_sync(shutil.disk_usage, staging)).used
        failures: list[Exception] = []

        async def copy_all(scope: trio.CancelScope) -> None:
            try:
                for entry in await run_sync(self._entries):
                    await relocation.copy(entry, staging / entry.name)
            except (StorageFailure, OSError) as error:  # raised below, outside of the nursery that would wrap it
                failures.append(error)
            scope.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(copy_all, nursery.cancel_scope)
            while not nursery.cancel_scope.cancel_called:
                await trio.sleep(PROGRESS_S)
                await progress(max((await run_sync(shutil.disk_usage, staging)).used - used_bytes, 0))
        if failures:
            raise failures[0]

    def _settle(self, staging: Path) -> None:
        durable.sync_file_system(staging)
        for entry in [*staging.iterdir()]:
            entry.rename(self.target / entry.name)
        erase.scratch(staging)
        durable.sync(self.target)
