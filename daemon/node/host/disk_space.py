"""Decides whether this host has disk space to prefetch images that no local task needs yet."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from pathlib import Path

FULL_BYTES = 8 << 20
UNPACKED_TIMES = 2  # an image and its unpacked layers together take about twice its size


class ImageSpace:
    """Allows prefetching every image of the cluster as long as that does not fill the disk."""

    def __init__(
        self, high_percent: int, low_percent: int, statvfs: Callable[[Path], os.statvfs_result] = os.statvfs
    ) -> None:
        self.folders: Sequence[Path] = ()  # where containerd keeps images, once it has reported that
        self.given_up: set[str] = set()  # digests of the images that this host deleted for lack of space
        self._high_percent = high_percent
        self._low_percent = low_percent
        self._statvfs = statvfs

    def has(self, digest: str, size_bytes: int, *more_folders: Path) -> bool:
        """Returns whether there is space to prefetch an image.

        Disk usage must stay below `high_percent`, or below `low_percent` for an image in `given_up`.
        """
        percent = self._low_percent if digest in self.given_up else self._high_percent
        for folder in (*self.folders, *more_folders):
            try:
                status = self._statvfs(folder)
            except OSError:
                continue
            used_bytes, total_bytes = used_and_total_bytes(status)
            if 100 * (used_bytes + UNPACKED_TIMES * size_bytes) > percent * total_bytes:
                return False
        return True


def is_full(status: os.statvfs_result) -> bool:
    """Returns whether the file system is so full that Raft can write only to the space it has set aside."""
    return status.f_blocks > 0 and status.f_bfree * status.f_frsize < FULL_BYTES


def used_and_total_bytes(status: os.statvfs_result) -> tuple[int, int]:
    """Returns used and total bytes as df(1) counts them: the total is used plus free for unprivileged users."""
    used_bytes = (status.f_blocks - status.f_bfree) * status.f_frsize
    return used_bytes, used_bytes + status.f_bavail * status.f_frsize


CONDITION = "disk use"  # the condition that a host reports while its disk usage stays above `high_percent`
