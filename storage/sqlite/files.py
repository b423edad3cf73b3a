"""Finds SQLite databases by their header, without following symlinks. Blocking."""

from __future__ import annotations

import os
import stat
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

from proto.formats.databases import HEAD_BYTES, is_sqlite

WAL = "-wal"
JOURNAL = "-journal"
INDEX = "-shm"
LOGS = (WAL, JOURNAL)
SIDECARS = (*LOGS, INDEX)
PAGE_BYTES_MIN = 512
DEPTH_MAX = 200  # each level holds a descriptor


def status_of(folder: int, name: str) -> os.stat_result | None:
    """Returns the status of a regular file, or None if the name is missing or something else. Raises OSError."""
    try:
        info = os.lstat(name, dir_fd=folder)
    except (FileNotFoundError, NotADirectoryError):
        return None
    return info if stat.S_ISREG(info.st_mode) else None


def is_database(folder: int, name: str) -> bool:
    """Returns whether the name is a regular file with SQLite's header. One that cannot be read is not."""
    with suppress(OSError):
        # The file is opened for reading only once it is known to be no device.
        handle = os.open(name, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=folder)
        try:
            info = os.fstat(handle)
            if stat.S_ISREG(info.st_mode) and info.st_size >= PAGE_BYTES_MIN:
                with Path(f"/proc/self/fd/{handle}").open("rb", buffering=0) as file:
                    return is_sqlite(file.read(HEAD_BYTES))
        finally:
            os.close(handle)
    return False


def has_logs(folder: int, name: str) -> bool:
    """Returns whether a log with content lies beside the database."""
    with suppress(OSError):  # such as a name that is too long for a suffix
        return any((info := status_of(folder, name + log)) and info.st_size for log in LOGS)
    return False


def walk(top: Path, enters: Callable[[str], bool] = lambda path: True) -> Iterator[tuple[str, int, str]]:
    """Yields each entry below `top`, parents first: its relative path, a descriptor of its folder, and its name."""
    for parent, folders, files, descriptor in os.fwalk(top):
        prefix = f"{parent}/"[len(str(top)) + 1 :]
        for name in sorted([*folders, *files]):
            yield prefix + name, descriptor, name
        folders[:] = sorted(name for name in folders if prefix.count("/") < DEPTH_MAX and enters(prefix + name))


def databases(top: Path, is_wanted: Callable[[str], bool], enters: Callable[[str], bool]) -> Iterator[str]:
    """Yields the relative paths of the wanted databases below `top`."""
    for path, folder, name in walk(top, enters):
        with suppress(OSError):
            info = status_of(folder, name)
            # A database consists of whole pages, which spares opening nearly all other files.
            if info and not info.st_size % PAGE_BYTES_MIN and is_wanted(path) and is_database(folder, name):
                yield path
