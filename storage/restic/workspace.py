"""Chooses where a run of restic keeps its cache and temporary files, so that it also works on a full disk."""

from __future__ import annotations

import contextlib
import os
import tempfile
from collections.abc import Iterator
from pathlib import Path

# With less, restic leaves the disk alone: its cache could fill the rest, and each pack is a temporary file first.
FREE_BYTES_MIN = 1 << 30
FREE_INODES_MIN = 1000
MEMORY_FOLDER = Path("/dev/shm")  # noqa: S108 only a new private folder in it is used


def prepare(work: Path) -> bool:
    """Creates the folder if it can. Returns whether to use it: it has room, or at least more than memory offers."""
    try:
        work.mkdir(mode=0o700, parents=True, exist_ok=True)
    except OSError:
        return False
    return _free_bytes(work) >= min(FREE_BYTES_MIN, _free_bytes(MEMORY_FOLDER))


def _free_bytes(folder: Path) -> int:
    try:
        disk = os.statvfs(folder)
    except OSError:
        return 0
    lacks_inodes = disk.f_files > 0 and disk.f_favail < FREE_INODES_MIN
    return 0 if lacks_inodes or disk.f_flag & os.ST_RDONLY else disk.f_bavail * disk.f_frsize


@contextlib.contextmanager
def in_memory() -> Iterator[Path]:
    """Yields a temporary folder in memory. Raises OSError."""
    with tempfile.TemporaryDirectory(prefix="fairway-restic-", dir=MEMORY_FOLDER) as folder:
        yield Path(folder)
