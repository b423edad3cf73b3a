"""Reports this host's pools and CSI drivers to the cluster, and gives each volume its driver.

`VolumeHolds` records the mounted volumes and their leases for the *fence*, the process that stops writes to a volume
when its lease expires.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable, Collection, Sequence
from functools import partial
from pathlib import Path
from typing import TypeVar

import trio

from daemon.agent.reports import Reports
from daemon.node.config.sections import Config
from daemon.node.host.conditions import pool_conditions
from daemon.node.ids import new_id
from daemon.node.process.systemd import detach_prefix
from proto.objects_pb2 import Volume
from proto.process import ticker
from proto.process.signals import Signal
from proto.storage_pb2 import HostStorage, Pool, UnusedData, VolumeFind
from spec.volumes.storage import BLOCK, BTRFS, CSI, DEFAULT_POOL, IMAGE, MEMORY, is_tracked
from storage import pools
from storage.csi.plugins import Endpoint, Plugins
from storage.drivers.btrfs import Btrfs
from storage.drivers.driver import Driver
from storage.drivers.image import Image
from storage.drivers.simple import Block, Local, Memory
from storage.drivers.tracked import Tracked
from storage.errors import NotFound, StorageFailure
from storage.holds import VolumeHolds
from storage.pool_disks import PoolDisks
from storage.replica import find_in
from storage.unused import unused_in

logger = logging.getLogger(__name__)

T = TypeVar("T")

POLL_INTERVAL_S = 3.0
POLL_DEFAULT_S = 30.0  # poll interval if the host has only the default pool
ANSWER_S_MAX = 30.0
UNUSED_MAX = 64  # limit on the unused folders that are reported
_FENCE_UNIT = (
    *("Restart=on-failure", "StartLimitIntervalSec=0", "RestartSec=500ms", "DefaultDependencies=no"),
    "CPUWeight=10000",  # above fairwayd's; the fence's nice value counts only within its own control group
)


def mounts_folder(config: Config) -> Path:
    """Returns the folder of volume mounts.

    It is beside the run folder rather than in it, because the run folder is deleted recursively.
    """
    run = config.host.run_folder
    return run.with_name(f"{run.name}-volumes")


def holds_of(config: Config) -> VolumeHolds:
    return VolumeHolds(
        mounts_folder(config),
        config.containerd.cgroup_parent,
        config.storage.watchdog,
        lambda: detach_prefix(f"fairway-fence-{new_id()}", *_FENCE_UNIT),
    )


def places_of(config: Config) -> dict[str, pools.PoolPlace]:
    """Returns the host's pools by name."""
    default = pools.PoolPlace(DEFAULT_POOL, config.storage.volumes_folder)
    return {DEFAULT_POOL: default} | {pool.name: pools.PoolPlace(**vars(pool)) for pool in config.storage.pools}


async def unmount_all(holds: VolumeHolds) -> None:
    """Unmounts all volumes of a host that has no tasks. Its fence then exits."""
    for volume_id in list(holds):
        try:
            await holds.drop(volume_id)
        except (StorageFailure, OSError) as error:
            logger.warning("%s", error)


class Disks:
    def __init__(self, config: Config, holds: VolumeHolds, reports: Reports) -> None:
        self._config = storage = config.storage
        self.places = places_of(config)
        self._plugins = Plugins([Endpoint(**vars(plugin)) for plugin in storage.csi])
        self._mounts = holds.folder
        self._pool_disks = PoolDisks(config.host.state_folder)
        self._missing_disks: dict[str, str] = {}  # by pool: which disk it lacks, or ""
        self._reports = reports
        self._pools: dict[str, Pool] = {}
        self._storage_description: HostStorage | None = None
        self.set_aside_count = 0  # folders moved to the trash since the daemon started
        self.folders_changed = Signal()
        self._unused: Sequence[UnusedData] = ()
        self._threads = {name: trio.CapacityLimiter(1) for name in self.places}  # a hung disk blocks just one thread

    @property
    def folders(self) -> list[Path]:
        """Returns the folders of the pools, that of the default pool first."""
        return [
            self._config.volumes_folder,
            *(place.path for place in self.places.values() if place.name != DEFAULT_POOL),
        ]

    def driver(self, volume: Volume, pool: str) -> Driver:
        """Returns the volume's driver. Raises StorageFailure if this host has no such pool."""
        place = self.places.get(pool or DEFAULT_POOL)
        kind = volume.storage.driver
        if place is None:
            raise NotFound(f"its pool {pool} is no longer in the host's fairwayd.toml")
        folder = (self._config.volumes_folder if kind == BLOCK else place.path) / volume.meta.id
        return self._driver_class(volume, place)(volume, folder, self._mounts / volume.meta.id)

    def _driver_class(self, volume: Volume, place: pools.PoolPlace) -> Callable[[Volume, Path, Path], Driver]:
        factories: dict[str, Callable[..., Driver]] = {
            IMAGE: Btrfs if volume.storage.file_system == BTRFS else Tracked if is_tracked(volume.storage) else Image,
            MEMORY: Memory,
            BLOCK: partial(Block, device=place.path),
            CSI: self._plugins.driver,
        }
        return factories.get(volume.storage.driver, Local)

    async def read(self, pool: str, reader: Callable[[Path], T]) -> T | None:
        """Calls `reader` with a pool's folder in a thread. Returns None if the disk fails or hangs."""
        with trio.move_on_after(ANSWER_S_MAX), contextlib.suppress(OSError, ValueError):
            path = self.places[pool].path
            limiter = self._threads[pool]
            return await trio.to_thread.run_sync(reader, path, abandon_on_cancel=True, limiter=limiter)
        return None

    async def find(self, volume_id: str) -> VolumeFind:
        """Searches all pools for a volume's data, and describes the newest."""
        candidates = [VolumeFind()]
        for name in self.places:
            if (find := await self.read(name, lambda pool: find_in(pool / volume_id))) is not None:
                find.pool = name
                candidates.append(find)
        return max(candidates, key=lambda find: (find.kind, find.claim))

    async def find_unused(self, known: Collection[str]) -> list[UnusedData]:
        """Returns the unused data in all pools."""
        unused: list[UnusedData] = []
        for name in self.places:
            for folder in await self.read(name, lambda pool: unused_in(pool, known)) or ():
                folder.find.pool = name
                unused.append(folder)
        return unused

    def note_set_aside(self) -> None:
        """Signals that a folder may have been moved to the trash."""
        self.set_aside_count += 1
        self.folders_changed.set()

    def report_unused(self, unused: Sequence[UnusedData]) -> None:
        self._unused = unused[:UNUSED_MAX]
        self._report()

    def _report(self) -> None:
        if self._storage_description is not None:
            storage = HostStorage(unused=self._unused)
            storage.MergeFrom(self._storage_description)
            self._reports.storage(storage)

    def check(self, pool: str) -> None:
        """Raises StorageFailure if the pool's disk is failing."""
        if pool in self._pools and self._pools[pool].problem:
            raise StorageFailure(f"its pool {pool} fails: {self._pools[pool].problem}")

    def check_new_data(self, pool: str) -> None:
        """Raises StorageFailure or OSError if the pool must not take the data of another volume."""
        if place := self.places.get(pool):
            self._pool_disks.check(place.path)

    async def run(self, changed: Callable[[], None]) -> None:
        """Polls the pools until cancelled, and calls `changed` when one fails or recovers."""
        with contextlib.suppress(OSError):  # the pool's description reports the problem
            await trio.Path(self._config.volumes_folder).mkdir(mode=0o711, parents=True, exist_ok=True)
        while True:
            async with trio.open_nursery() as nursery:
                for place in self.places.values():
                    nursery.start_soon(self._poll, place, changed)
            plugins, problems = await self._plugins.describe()
            pool_states = [self._pools[name] for name in self.places]
            self._storage_description = HostStorage(
                pools=pool_states, plugins=plugins, watchdog=bool(self._config.watchdog)
            )
            self._storage_description.MergeFrom(self._image_support())
            self._report()
            missing = [Pool(name=name, problem=problem) for name, problem in self._missing_disks.items() if problem]
            # the default pool has a condition of its own for a disk that is full or fails
            others = [pool for pool in pool_states[1:] if not self._missing_disks.get(pool.name)]
            self._reports.conditions("storage", pool_conditions([*missing, *others], problems))
            polls_rarely = (
                len(pool_states) == 1
                and not self._config.csi
                and pool_states[0].free_bytes
                and not (pool_states[0].problem or missing)
            )
            await ticker.sleep(POLL_DEFAULT_S if polls_rarely else POLL_INTERVAL_S)

    async def _poll(self, place: pools.PoolPlace, changed: Callable[[], None]) -> None:
        pool = Pool(name=place.name, classes=place.classes, problem=f"{place.path} does not answer")
        with trio.move_on_after(ANSWER_S_MAX):
            pool = await self._describe(place)
        previous_state = self._pools.get(place.name, Pool())
        self._pools[place.name] = pool
        if previous_state.problem != pool.problem:
            changed()

    async def _describe(self, place: pools.PoolPlace) -> Pool:
        def blocking() -> tuple[Pool, str]:
            self._pool_disks.note(place.path)
            return pools.describe(place), self._pool_disks.why_missing(place.path)

        limiter = self._threads[place.name]
        pool, self._missing_disks[place.name] = await trio.to_thread.run_sync(
            blocking, abandon_on_cancel=True, limiter=limiter
        )
        return pool

    def _image_support(self) -> HostStorage:
        return pools.image_support()
