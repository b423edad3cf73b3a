"""Provides the disk space ("room") for a restore, and retries the restore with more if that was not enough.

It grows the volume, or evicts entries of the trash, which holds data that were removed or replaced. A staged restore
starts the service on the restored data, beside the old data. A load feeds a database dump to the service.
"""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path

import trio

from daemon.agent.disk_guard.meter import DiskMeter
from daemon.agent.disk_guard.model import DiskUsage
from daemon.agent.volumes.eviction import VOLUME_FREE_SHARE_MIN
from daemon.agent.volumes.role import VolumeHost
from daemon.agent.volumes.serving import VolumeServing
from daemon.agent.volumes.space import RESERVE_INODES
from daemon.node.errors import Kind, Refused
from daemon.operations.backup.data.retries import FAILURES, Attempt, enter_phase
from daemon.operations.backup.data.room_plan import Need, growth_for, need_after_failure, need_of_dump
from daemon.operations.backup.data.work import BackupContext
from daemon.state.claims import GROW
from proto.data_backups_pb2 import BackupResult, RestoreGrowth
from proto.objects_pb2 import Volume
from spec.formatting import bytes_text
from spec.volumes.space import what_is_full
from spec.volumes.storage import EXT4, IMAGE, DriverCapability, capabilities
from storage.errors import StorageFailure
from storage.restic.process import ResticFailure
from storage.trees import is_empty

POLL_S = 0.1
GROW_S_MAX = 1800.0  # ext4 is checked before it grows offline
OFFLINE_TRIES_MAX = 30  # attempts to grow offline; replication to another host may still have the volume open
OFFLINE_PAUSE_S = 2.0
RETRIES_MAX = 2
# Space counts as short below the smaller of these two limits. A database deletes the file that did not fit, so the disk
# may never be seen completely full.
SHORT_SHARE = 0.125
SHORT_BYTES_MAX = 128 << 20

Stop = Callable[[], Awaitable[None]]


async def used_bytes(meter: DiskMeter, folder: Path) -> int:
    """Measures the space that a folder takes."""

    def measure() -> int:
        with contextlib.closing(meter.scan_folder(folder)) as scan:
            while True:
                try:
                    next(scan)
                except StopIteration as end:
                    return int(end.value.bytes)

    return await trio.to_thread.run_sync(measure)


@dataclass(frozen=True)
class RoomMaker:
    host: VolumeHost
    serving: VolumeServing
    meter: DiskMeter

    async def run(self, context: BackupContext, attempt: Attempt, stop: Stop) -> BackupResult:
        """Runs a restore once it has enough space. `stop` stops the volume's tasks.

        Raises StorageFailure, and whatever `attempt` and `stop` raise.
        """
        run = context.job.run
        retries = 0
        async with self.serving.files(context.volume.meta.id) as path:
            need = await self._estimate(context, path)
        if obstacle := await self._provide_space(context, need, stop):
            raise StorageFailure(f"it needs {bytes_text(need.least_bytes)} beside the present data, but {obstacle}")
        while True:
            free_bytes = await self._free_bytes(context)
            try:
                return await self._load_watching_space(context, path, attempt)
            except FAILURES as error:
                if not _lacked_space(context, error):
                    raise
                obstacle = what_is_full(volume := self._volume(context))
                if _may_grow(context) and retries < RETRIES_MAX:
                    need = need_after_failure(run.restore, volume.size_bytes, free_bytes)
                    obstacle = await self._provide_space(context, need, stop)
                    retries += 1
                elif not context.progress.short_of_space:
                    raise  # the error already names the remedy
                if obstacle:
                    raise StorageFailure(f"it ran out of space: {obstacle} ({error})") from None

    async def _estimate(self, context: BackupContext, path: Path) -> Need:
        """Estimates the free space that the restore needs.

        Only a restore that would stop a service gets a minimum, and can thus be refused because of an estimate.
        """
        run = context.job.run
        if run.load and run.staged and not context.volume.backup_status.loading:
            return need_of_dump(run.restore, 0 if run.restore.disk_bytes else await used_bytes(self.meter, path))
        if run.path or not run.replace or await trio.to_thread.run_sync(is_empty, path):
            return Need()
        return Need(0, min(run.restore.bytes, context.volume.size_bytes))  # sparse files seem larger than they are

    async def _provide_space(self, context: BackupContext, need: Need, stop: Stop) -> str:
        """Grows the volume if it has less free space than is wanted, or else evicts entries of the trash.

        Returns why the volume cannot get the minimum, or "" if it has that.
        """
        free_bytes = await self._free_bytes(context)
        volume = self._volume(context)
        obstacle = f"only {bytes_text(free_bytes)} are free: {what_is_full(volume)}"
        if need.wanted_bytes:  # add spare space, or the old data would be evicted as soon as they are in the trash
            spare_bytes = VOLUME_FREE_SHARE_MIN * (volume.size_bytes + max(need.wanted_bytes - free_bytes, 0))
            need = need._replace(wanted_bytes=need.wanted_bytes + int(spare_bytes))
        if free_bytes < need.wanted_bytes and _may_grow(context):
            obstacle = f"the volume has not grown within {GROW_S_MAX / 60:.0f} minutes"
            with trio.move_on_after(GROW_S_MAX):
                obstacle = await self._grow(context, growth_for(need, volume.size_bytes, free_bytes), stop)
        if obstacle and free_bytes < need.least_bytes <= free_bytes + self.host.evictor.evictable_bytes(volume):
            async with self.serving.files(volume.meta.id):
                await self.host.make_room(volume.meta.id, need.least_bytes)
            free_bytes = await self._free_bytes(context)
        return obstacle if free_bytes < need.least_bytes else ""

    async def _grow(self, context: BackupContext, growth: RestoreGrowth, stop: Stop) -> str:
        """Asks the leader for a larger size, and waits for it. Returns why the volume has not grown, or ""."""
        enter_phase(context.progress, "growing the volume")
        context.progress.growth.CopyFrom(growth)
        while (run := self._volume(context).backup_status.run).growth != growth:  # noqa: ASYNC110 only during a restore
            await trio.sleep(POLL_S)
        if run.growth_refusal:
            return run.growth_refusal
        if not (problem := await self._try_growth(context)) or context.volume.storage.file_system != EXT4 or run.path:
            return problem
        if run.staged:
            await stop()  # some hosts can grow ext4 only while nothing uses it
            enter_phase(context.progress, "growing the volume")
        for _ in range(OFFLINE_TRIES_MAX):
            if not (problem := await self._try_growth(context)):
                break
            await trio.sleep(OFFLINE_PAUSE_S)
        return problem

    async def _try_growth(self, context: BackupContext) -> str:
        """Triggers another attempt to resize the volume on this host. Returns why that has failed, or ""."""
        size_bytes = self._volume(context).storage.size_bytes
        if (hosted_volume := self.host.roles.get(context.volume.meta.id)) is None:
            return "the volume has left this host"
        key = f"{GROW}{size_bytes}"
        hosted_volume.report.failed.pop(key, None)
        hosted_volume.changed.set()
        while self._volume(context).size_bytes < size_bytes:
            if key in hosted_volume.report.failed:
                return f"the volume cannot grow: {hosted_volume.report.failed[key]}"
            await trio.sleep(POLL_S)
        return ""

    async def _load_watching_space(self, context: BackupContext, path: Path, attempt: Attempt) -> BackupResult:
        """Runs the attempt, and notes whether space runs short during a load.

        The load's error does not show that reliably, since each database fails differently on a full disk.
        """

        async def watch() -> None:
            while context.job.run.load and not context.progress.short_of_space:
                await trio.sleep(POLL_S)
                with contextlib.suppress(OSError):
                    context.progress.short_of_space = _is_short(await self._usage(context, path))

        context.progress.short_of_space = False
        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch)
            try:
                return await attempt()
            except Exception as error:  # re-raised below: the nursery would wrap it in an ExceptionGroup
                failure = error
            finally:
                nursery.cancel_scope.cancel()
        raise failure

    async def _free_bytes(self, context: BackupContext) -> int:
        async with self.serving.files(context.volume.meta.id) as path:
            return (await self._usage(context, path)).free.bytes

    async def _usage(self, context: BackupContext, path: Path) -> DiskUsage:
        """Measures the volume's own file system, or else that of its pool."""
        hosted_volume = (
            self.host.roles.get(context.volume.meta.id)
            if DriverCapability.GROW in capabilities(context.volume.storage)
            else None
        )
        if (
            hosted_volume is not None
            and (status := await trio.to_thread.run_sync(hosted_volume.driver.space)) is not None
        ):
            return DiskUsage.of(status)
        return await trio.to_thread.run_sync(self.meter.usage, path)

    def _volume(self, context: BackupContext) -> Volume:
        return self.host.view.volume(context.volume.meta.id) or context.volume


def _may_grow(context: BackupContext) -> bool:
    """Returns whether the volume may be grown for the restore.

    It may not if its driver's space costs memory or money, or if the dump is loaded over the present data, since that
    load cannot start over.
    """
    run = context.job.run
    return context.job.may_grow and context.volume.storage.driver == IMAGE and (run.staged or not run.load)


def _is_short(usage: DiskUsage) -> bool:
    lacks_inodes = usage.size.inodes > 0 and usage.free.inodes < RESERVE_INODES
    return lacks_inodes or usage.free.bytes < min(SHORT_SHARE * usage.size.bytes, SHORT_BYTES_MAX)


def _lacked_space(context: BackupContext, error: Exception) -> bool:
    if isinstance(error, Refused) and error.kind is Kind.EXHAUSTED:
        return True
    return context.progress.short_of_space and not any(
        isinstance(cause, ResticFailure) for cause in (error, error.__cause__)
    )
