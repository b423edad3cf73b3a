"""Checks whether the file system of a mounted volume has space left."""

from __future__ import annotations

import os

from daemon.node.host.disk_calls import DiskCalls
from storage.drivers.driver import Driver

RESERVE_BYTES_MAX = 64 << 20  # file systems refuse writes a little before their last block
RESERVE_INODES = 16
_calls = DiskCalls()


def is_full(status: os.statvfs_result, was_full: bool) -> bool:
    """Returns whether under 1% (at most 64 MiB) or 16 inodes are free.

    A volume that `was_full` needs twice as much free space, to avoid flapping.
    """
    counts_inodes = status.f_files > 0  # btrfs does not count them
    return lacks_bytes(status, was_full) or (counts_inodes and status.f_favail < (1 + was_full) * RESERVE_INODES)


def lacks_bytes(status: os.statvfs_result, was_full: bool) -> bool:
    reserve_bytes = min(status.f_blocks * status.f_frsize // 100, RESERVE_BYTES_MAX)
    return status.f_bavail * status.f_frsize < (1 + was_full) * reserve_bytes


async def measure(driver: Driver) -> os.statvfs_result | None:
    """Returns the volume's statvfs result, or None if it is not mounted or does not answer."""
    return await _calls.ask(driver.mount_point, driver.space)
