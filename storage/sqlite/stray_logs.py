"""Applies the logs of a database that a container had mounted as a single file.

SQLite puts its logs beside the mount point, so they are not in the volume, and would be deleted with the container.
When the container has ended, they are *collected* in a folder of the host. They are applied at once if the database
can be reached, or else before the next task starts on it. Unless they are async, functions block. They raise OSError.
"""

from __future__ import annotations

import errno
import json
import os
import shutil
import stat
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path

import trio

from proto.formats.databases import HEAD_BYTES, is_sqlite_log
from proto.process import durable
from proto.process.birth_time import birth_time_ns
from storage import erase
from storage.beneath import opened_folder, opened_top, split
from storage.errors import StorageFailure
from storage.sqlite import files, worker
from storage.sqlite.process import RunWorker

FOLDER = ".sqlite-logs"
_RECORD = "record.json"
_WORK = "work"
_NEVER_NS = 1 << 63
# No other host gets a volume this soon after its last writer's last write.
HANDOVER_NS_MIN = 5 * 10**9


def identity_of(path: Path) -> list[int]:
    """Returns what tells a regular file from any other, also after a reboot. It is empty for anything else."""
    with suppress(OSError):
        if stat.S_ISREG((info := path.lstat()).st_mode):
            return [info.st_ino, birth_time_ns(path) or info.st_dev]
    return []


@dataclass
class MountedFile:
    """Describes a file that a container mounts alone. It need not be a database, or may become one only later."""

    container_id: str
    target: str
    identity: list[int]
    paths: list[str]  # where the host may find it
    outer_folder: str  # holds the mount point: the container's writable layer, or the source of another mount
    mount_point: str  # relative to `outer_folder`
    shares_logs: bool = False  # other containers may have the same outer folder
    can_move: bool = False  # its volume can fail over to another host
    collected_unix_ms: int = 0
    valid_until_ns: int = _NEVER_NS  # the logs do not fit a database that was modified later

    def save(self, folder: Path) -> None:
        durable.make_folder(folder, 0o700)
        durable.write(folder / _RECORD, json.dumps(asdict(self)).encode())

    @classmethod
    def load(cls, folder: Path) -> MountedFile | None:
        with suppress(OSError, ValueError, TypeError):
            return cls(**json.loads((folder / _RECORD).read_bytes()))
        return None

    def find(self) -> Path | None:
        return next((path for path in map(Path, self.paths) if identity_of(path) == self.identity), None)

    def has_logs(self) -> bool:
        parents, name = split(os.fsencode(self.mount_point))
        with suppress(OSError), opened_top(Path(self.outer_folder)) as top, opened_folder(top, parents) as outer:
            return files.has_logs(outer, os.fsdecode(name))
        return False


def collect(file: MountedFile, folder: Path, now_unix_ms: int) -> bool:
    """Moves the logs to `folder`, and returns whether it has any. Safe to repeat."""
    parents, name = split(os.fsencode(file.mount_point))
    with (
        suppress(FileNotFoundError, NotADirectoryError),
        opened_top(Path(file.outer_folder)) as top,
        opened_folder(top, parents) as outer,
    ):
        for suffix in files.LOGS if files.has_logs(outer, os.fsdecode(name)) else ():
            _move_log(outer, os.fsdecode(name) + suffix, folder / (worker.DATABASE + suffix))
    if not (logs := _logs_in(folder)):
        return False
    file.collected_unix_ms = now_unix_ms
    if (database := file.find()) is not None:
        file.valid_until_ns = database.lstat().st_mtime_ns
    elif file.can_move:
        file.valid_until_ns = max(log.stat().st_mtime_ns for log in logs) + HANDOVER_NS_MIN
    file.save(folder)
    return True


def _move_log(outer: int, name: str, target: Path) -> None:
    if files.status_of(outer, name) is None:
        return
    with open(os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=outer), "rb") as log:  # noqa: PTH123
        info = os.fstat(log.fileno())
        if not (stat.S_ISREG(info.st_mode) and is_sqlite_log(os.pread(log.fileno(), HEAD_BYTES, 0))):
            return
        durable.make_folder(target.parent, 0o700)
        if not target.exists():
            try:
                os.link(f"/proc/self/fd/{log.fileno()}", target, src_dir_fd=outer)  # needs no room
                os.fsync(log.fileno())
                durable.sync(target.parent)
            except OSError as error:
                if error.errno not in (errno.EXDEV, errno.EPERM):
                    raise
                with durable.replacing(target) as copy:
                    shutil.copyfileobj(log, copy)
                os.utime(target, ns=(info.st_atime_ns, info.st_mtime_ns))
    erase.moved_file(outer, name)
    os.fsync(outer)


def _logs_in(folder: Path) -> list[Path]:
    return [log for suffix in files.LOGS if (log := folder / (worker.DATABASE + suffix)).exists()]


class Outdated(StorageFailure):
    """The database has changed without its logs, which would now damage it."""


async def apply(file: MountedFile, folder: Path, database: Path, run_worker: RunWorker) -> None:
    """Applies the collected logs to the database. Raises Outdated, StorageFailure or OSError, and may be repeated."""
    info = await trio.to_thread.run_sync(_prepare, file, folder, database)
    (problem,) = await run_worker(worker.RECOVER, folder / _WORK, database, [info.st_dev, info.st_ino], ())
    if problem:
        file.valid_until_ns = (await trio.to_thread.run_sync(database.lstat)).st_mtime_ns
        await trio.to_thread.run_sync(file.save, folder)
        raise StorageFailure(problem)


def _prepare(file: MountedFile, folder: Path, database: Path) -> os.stat_result:
    info = database.lstat()
    if info.st_ino != file.identity[0] or identity_of(database) != file.identity:
        raise Outdated("the database was replaced")
    if info.st_mtime_ns > file.valid_until_ns:
        raise Outdated("the database has changed since")
    file.valid_until_ns = _NEVER_NS  # this attempt changes it, and may be interrupted
    file.save(folder)
    erase.scratch(folder / _WORK)
    (folder / _WORK).mkdir(mode=0o700)
    for log in _logs_in(folder):
        (folder / _WORK / log.name).hardlink_to(log)
    return info
