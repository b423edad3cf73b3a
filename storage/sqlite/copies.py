"""Provides consistent copies of a volume's databases, which take their places in a backup."""

from __future__ import annotations

import contextlib
import os
import shutil
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import trio

from storage import erase
from storage.beneath import opened_folder, opened_top, split
from storage.errors import StorageFailure
from storage.sqlite import files, worker
from storage.sqlite.process import RunWorker, run_worker

FOLDER = ".sqlite-copies"
COPIES_MAX = 20_000  # each is a mount, of which Linux allows 100,000
# A database that has been unchanged for this long is read in place. That needs no room, and lets restic skip it.
IDLE_S = 3 * 86_400


@dataclass(frozen=True)
class MountedAlone:
    """Locates a database that a task mounts as a single file, so that its sidecars are outside the volume."""

    folder: int | None  # a descriptor of the mount point's folder in the task; None if the host cannot see it
    name: str


@dataclass(frozen=True)
class Source:
    """Describes where to find the databases. `frozen` is a snapshot of the volume's folder `live`, if there is one."""

    live: Path
    frozen: Path | None = None
    mounted_alone: Mapping[str, Sequence[MountedAlone]] = field(default_factory=dict)  # by path in the volume
    is_wanted: Callable[[str], bool] = lambda path: True
    enters: Callable[[str], bool] = lambda path: True

    @property
    def top(self) -> Path:
        return self.frozen or self.live


@dataclass
class Copies:
    """Holds what became of each database, by its path in the volume."""

    top: Path
    made: dict[str, Path] = field(default_factory=dict)
    idle: list[str] = field(default_factory=list)  # consistent in place, unless they change during the backup
    idle_sidecars: list[str] = field(default_factory=list)  # one that appears later fits the unchanged database
    problems: dict[str, str] = field(default_factory=dict)
    found: dict[str, os.stat_result] = field(default_factory=dict)

    def sidecars(self) -> list[str]:
        """Returns the paths that must not be backed up beside the consistent databases."""
        return [*(path + suffix for path in self.made for suffix in files.SIDECARS), *self.idle_sidecars]

    def woken(self) -> list[str]:
        """Returns the idle databases that have changed since they were found. Blocking."""
        statuses = ((path, _status(self.top, path)) for path in self.idle)
        return [path for path, info in statuses if info and info.st_ctime_ns != self.found[path].st_ctime_ns]

    def replaced(self) -> list[str]:
        """Returns the copied databases whose names now belong to other files, which no copy covers. Blocking."""
        statuses = ((path, _status(self.top, path)) for path in self.made)
        return [path for path, info in statuses if info and info.st_ino != self.found[path].st_ino]


class SqliteCopier:
    """Makes the copies below the one of `places` whose disk has the most room."""

    def __init__(self, places: Sequence[Path], run: RunWorker = run_worker) -> None:
        self._run = run
        self._places = places

    async def clear(self) -> None:
        """Removes the copies that an earlier daemon has left."""
        for folder in filter(os.path.lexists, [place / FOLDER for place in self._places]):
            await trio.to_thread.run_sync(erase.scratch, folder)

    @contextlib.asynccontextmanager
    async def copies(self, source: Source) -> AsyncIterator[Copies]:
        """Yields the copies, and removes them afterwards. Raises OSError only if the volume cannot be read."""
        copies = Copies(source.top)
        wanted = await trio.to_thread.run_sync(_survey, source, copies, abandon_on_cancel=True)
        folder = None
        try:
            try:
                if wanted:
                    folder = await trio.to_thread.run_sync(self._new_folder)
                    descriptors = {descriptor for descriptor, _ in wanted.values() if descriptor is not None}
                    problems = await self._run(worker.COPY, folder, source.top, [*wanted.values()], descriptors)
                    await trio.to_thread.run_sync(_collect, copies, folder, dict(zip(wanted, problems, strict=True)))
            except (StorageFailure, OSError) as error:
                copies.made.clear()
                copies.problems |= dict.fromkeys(wanted, f"it cannot be copied: {error}")
            yield copies
        finally:
            if folder is not None:
                with trio.CancelScope(shield=True):
                    await trio.to_thread.run_sync(erase.scratch, folder)

    def _new_folder(self) -> Path:
        places = [place for place in self._places if place.is_dir()] or self._places
        parent = max(places, key=lambda place: shutil.disk_usage(place).free) / FOLDER
        parent.mkdir(mode=0o700, exist_ok=True)
        return Path(tempfile.mkdtemp(dir=parent))


def _survey(source: Source, copies: Copies) -> dict[str, tuple[int | None, str]]:
    """Sorts the databases into `copies`, and returns where the worker finds those that need a copy."""
    wanted: dict[str, tuple[int | None, str]] = {}
    for path in files.databases(source.top, source.is_wanted, source.enters):
        with contextlib.suppress(FileNotFoundError, NotADirectoryError), _parent(source.top, path) as (folder, name):
            info = copies.found[path] = os.lstat(name, dir_fd=folder)
            mounts = source.mounted_alone.get(path, ())
            live_info = _status(source.live, path) if mounts else None
            visible = [(mount.folder, mount.name) for mount in mounts if mount.folder and _shows(mount, live_info)]
            with_logs = [place for place in visible if files.has_logs(*place)]
            has_own_logs = files.has_logs(folder, name)
            is_still = time.time() - info.st_ctime > IDLE_S or (source.frozen is not None and not mounts)
            if len(visible) < len(mounts):
                copies.problems[path] = "it is mounted alone, and its logs cannot be reached; mount its folder"
            elif is_still and not (with_logs or has_own_logs):
                copies.idle.append(path)
                present = (suffix for suffix in files.SIDECARS if os.access(name + suffix, os.F_OK, dir_fd=folder))
                copies.idle_sidecars.extend(path + suffix for suffix in present)
            elif len(wanted) >= COPIES_MAX:
                copies.problems[path] = f"a backup copies at most {COPIES_MAX:,} databases that are in use"
            else:
                wanted[path] = [*with_logs, *([] if has_own_logs else visible), (None, path)][0]
    return wanted


def _shows(mount: MountedAlone, database: os.stat_result | None) -> bool:
    mounted = files.status_of(mount.folder, mount.name) if mount.folder else None
    return mounted is not None and database is not None and os.path.samestat(mounted, database)


def _collect(copies: Copies, folder: Path, problems: Mapping[str, str]) -> None:
    """Takes the folder back from the worker, and gives each copy its database's owner, mode, times and attributes."""
    os.chown(folder, os.geteuid(), os.getegid())
    for index, (path, problem) in enumerate(problems.items()):
        copy = folder / str(index)
        if not problem and (copy.is_symlink() or not copy.is_file()):
            raise StorageFailure("the process for SQLite has left no copy")
        if not problem:
            with contextlib.suppress(FileNotFoundError, NotADirectoryError), _parent(copies.top, path) as place:
                _copy_metadata(*place, copy)
                copies.made[path] = copy
        elif problem != worker.GONE:
            copies.problems[path] = problem


def _copy_metadata(folder: int, name: str, copy: Path) -> None:
    original = os.open(name, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=folder)
    try:
        info = os.fstat(original)
        os.chown(copy, info.st_uid, info.st_gid)
        shutil.copystat(f"/proc/self/fd/{original}", copy)
    finally:
        os.close(original)


@contextlib.contextmanager
def _parent(top: Path, path: str) -> Iterator[tuple[int, str]]:
    parents, name = split(os.fsencode(path))
    with opened_top(top) as root, opened_folder(root, parents) as folder:
        yield folder, os.fsdecode(name)


def _status(top: Path, path: str) -> os.stat_result | None:
    with contextlib.suppress(OSError), _parent(top, path) as place:
        return files.status_of(*place)
    return None
