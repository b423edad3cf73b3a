"""Measures folders and open files on this machine, and reserves disk space. Methods block unless they are async.

Tasks control what is measured, so no link is followed and no other file system is entered.
"""

from __future__ import annotations

import contextlib
import os
import signal
import stat
import threading
from collections.abc import Callable, Generator, Sequence
from pathlib import Path

import trio

from daemon.agent.disk_guard.model import Amount, DiskUsage
from proto.process import clock
from proto.process.folders import nearest_existing
from runtime.cgroups import Groups, kernel_text, process_ids
from runtime.walk import walk

ENTRIES_AT_ONCE = 256
BALLAST_FILES = 16  # the ballast is several files, so that it reserves inodes too

Scan = Generator[None, None, Amount]  # pauses after every few entries


class Ballast:
    """Reserves space on a file system with unnamed files. It is released at the latest when the daemon exits."""

    def __init__(self, folder: Path, size_bytes: int) -> None:
        """Reserves the space in `folder`. Raises OSError."""
        self._files: list[int] = []
        try:
            for _ in range(BALLAST_FILES):
                self._files.append(os.open(folder, os.O_TMPFILE | os.O_WRONLY | os.O_CLOEXEC, 0o600))
                os.posix_fallocate(self._files[-1], 0, size_bytes // BALLAST_FILES)
        except OSError:
            self.release()
            raise
        self.amount = Amount(size_bytes, BALLAST_FILES)

    def release(self) -> None:
        while self._files:
            os.close(self._files.pop())


class DiskMeter:
    def __init__(self, groups: Groups) -> None:
        self._cgroups = groups

    def locate(self, folder: Path) -> tuple[int, Path]:
        """Returns the folder's device number and the nearest folder that exists. Raises OSError."""
        existing_folder = nearest_existing(folder)
        return existing_folder.stat().st_dev, existing_folder

    def usage(self, folder: Path) -> DiskUsage:
        """Returns the usage of the file system that holds `folder`. Raises OSError."""
        return DiskUsage.of(os.statvfs(folder))

    async def wait_until(self, folder: Path, test: Callable[[DiskUsage], bool], poll_s: float) -> None:
        """Returns when the usage of the folder passes the test, or cannot be read. It polls in a thread of its own,
        which does not wake the event loop."""
        cancelled = threading.Event()

        def poll() -> None:
            with contextlib.suppress(OSError):
                while not cancelled.wait(poll_s) and not test(self.usage(folder)):
                    pass

        try:
            await trio.to_thread.run_sync(poll, abandon_on_cancel=True, limiter=trio.CapacityLimiter(1))
        finally:
            cancelled.set()

    def ballast(self, folder: Path, size_bytes: int) -> Ballast:
        """Reserves space in `folder` that can be released when the disk is full. Raises OSError."""
        return Ballast(folder, size_bytes)

    def scan_clock_s(self) -> float:
        """Reads the clock that times measurements."""
        return clock.monotonic_s()

    def scan_folder(self, folder: Path) -> Scan:
        """Measures the bytes and inodes that a folder uses; zero if it is missing."""
        size_bytes = inodes = 0.0
        with contextlib.suppress(OSError), contextlib.closing(walk(folder)) as entries:
            device = folder.lstat().st_dev
            for count, status in enumerate((info for _, info in entries if info.st_dev == device), start=1):
                link_count = 1 if stat.S_ISDIR(status.st_mode) else max(status.st_nlink, 1)
                size_bytes += status.st_blocks * 512 / link_count
                inodes += 1 / link_count
                if count % ENTRIES_AT_ONCE == 0:
                    yield
        return Amount(round(size_bytes), round(inodes))

    def scan_deleted(self, container_id: str, beside: Path) -> Scan:
        """Measures the deleted files that a container holds open on the file system of `beside`."""
        sizes: dict[tuple[int, int], int] = {}
        try:
            disk_size = _disk_size(os.statvfs(beside))
        except OSError:
            return Amount()
        for process_id in process_ids(self._cgroups.of(container_id)):
            for count, link in enumerate(_descriptors(process_id), start=1):
                with contextlib.suppress(OSError):
                    # The overlay of a container has a device number of its own, and the size of the disk below it.
                    if os.readlink(link).endswith(" (deleted)") and _disk_size(os.statvfs(link)) == disk_size:  # noqa: PTH115
                        status = os.stat(link)  # noqa: PTH116 - a Path for each of thousands would cost more
                        if not status.st_nlink:
                            sizes[status.st_dev, status.st_ino] = status.st_blocks * 512
                if count % ENTRIES_AT_ONCE == 0:
                    yield
        return Amount(sum(sizes.values()), len(sizes))

    def written_bytes(self, container_id: str) -> int:
        """Returns the bytes that a container's processes, and their reaped children, have written to disks."""
        total = 0
        for process_id in process_ids(self._cgroups.of(container_id)):
            number = kernel_text(f"/proc/{process_id}/io").partition("\nwrite_bytes: ")[2].partition("\n")[0]
            total += int(number or 0)
        return total

    def kill(self, container_id: str) -> None:
        """Kills the processes of a container. This is quick, and needs no answer from containerd."""
        # 0 stands for a process in another PID namespace
        for process_id in filter(None, process_ids(self._cgroups.of(container_id))):
            with contextlib.suppress(OSError):
                os.kill(process_id, signal.SIGKILL)


def _disk_size(status: os.statvfs_result) -> tuple[int, int]:
    return status.f_blocks, status.f_frsize


def _descriptors(process_id: int) -> Sequence[str]:
    try:
        return [f"/proc/{process_id}/fd/{name}" for name in os.listdir(f"/proc/{process_id}/fd")]  # noqa: PTH208
    except OSError:
        return ()
