"""Whether the file system of a mounted volume has space left."""

from __future__ import annotations

import contextlib
import os

import trio

from storage.drivers.driver import Driver

ANSWER_S_MAX = 2.0
RESERVE_BYTES_MAX = 64 << 20  # file systems refuse writes a little before their last block
RESERVE_INODES = 16
_threads = trio.CapacityLimiter(4)  # a disk that hangs keeps its thread


def is_full(status: os.statvfs_result, was_full: bool) -> bool:
    """Below 1% of its size. It takes twice as much to end that, so that the answer does not flap."""
    times = 2 if was_full else 1
    reserve_bytes = min(status.f_blocks * status.f_frsize // 100, RESERVE_BYTES_MAX)
    counts_inodes = status.f_files > 0  # btrfs does not
    return status.f_bavail * status.f_frsize < times * reserve_bytes or (
        counts_inodes and status.f_favail < times * RESERVE_INODES
    )


async def measure(driver: Driver) -> os.statvfs_result | None:
    """None where it is not mounted, or does not answer."""
    with trio.move_on_after(ANSWER_S_MAX), contextlib.suppress(OSError):
        return await trio.to_thread.run_sync(driver.space, abandon_on_cancel=True, limiter=_threads)
    return None
