"""Inspects the disks of folders that may not exist yet."""

from __future__ import annotations

import os
from pathlib import Path

FREE_BYTES_MIN = 1 << 20  # with less, a disk counts as full


def nearest_existing(folder: Path) -> Path:
    """Returns the folder or its nearest existing ancestor, on whose file system the folder would be created."""
    return next(path for path in (folder, *folder.parents) if path.exists())


def is_full(folder: Path) -> bool:
    """Returns whether the folder's disk has almost no free space, or no free inode. Returns False if unknown."""
    try:
        disk = os.statvfs(nearest_existing(folder))
    except OSError:
        return False
    return disk.f_bavail * disk.f_frsize < FREE_BYTES_MIN or (disk.f_files > 0 and disk.f_favail == 0)
