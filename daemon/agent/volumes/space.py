"""Checks whether the file system of a mounted volume has space left."""

from __future__ import annotations

import os

from daemon.node.host.disk_calls import DiskCalls
from storage.drivers.driver import Driver

RESERVE_BYTES_MAX = 64 << 20  # file systems refuse writes a little before their last block
RESERVE_INODES = 16
_calls = DiskCalls()


def is_full(status: os.statvfs_result, was_full: bool) -> bool:
    """Returns whether under 1% (at most 64 MiB) or 16 inodes are free. Clearing takes twice that, to avoid flapping."""
    times = 2 if was_full else 1
    reserve_bytes = min(status.f_blocks * status.f_frsize // 100, RESERVE_BYTES_MAX)
    counts_inodes = status.f_files > 0  # btrfs does not
    return status.f_bavail * status.f_frsize < times * reserve_bytes or (
        counts_inodes and status.f_favail < times * RESERVE_INODES
    )


async def measure(driver: Driver) -> os.statvfs_result | None:
    """Returns the volume's statvfs result, or None if it is not mounted or does not answer."""
    return await _calls.ask(driver.mount_point, driver.space)
