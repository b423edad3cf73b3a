"""Lists the writes to one block device, using a dedicated kernel trace buffer.

The kernel drops events when the buffer is full. It also counts the sectors written, so such a gap in the trace can be
detected.
"""

from __future__ import annotations

import contextlib
import ctypes
import fcntl
import os
import re
from pathlib import Path

from storage.tracking.blocks import Blocks

BUFFERS_KIB = 16384  # an event takes about 60 bytes
CPU_BUFFER_KIB_MIN = 512
CPU_BUFFER_KIB_MAX = 16384

READ_BYTES = 1 << 16
READS_AT_ONCE_MAX = 20_000
SECTOR_BYTES = 512
PREFIX = "fairway-"
_EVENT = "events/block/block_rq_complete"  # a read returns new data only after the write is complete
_LINE = re.compile(rb"\(\) (\d+) \+ (\d+) ")
# Columns of sectors; see the kernel's Documentation/block/stat.rst.
_WRITTEN = 6
_DISCARDED = 13

# The same on amd64 and arm64.
_FSOPEN = 430
_FSCONFIG = 431
_FSMOUNT = 432
_CMD_CREATE = 6

_MINOR_BITS = 20  # in the kernel's internal device numbers


class Trace:
    """Traces the writes to one device. Methods raise OSError."""

    def __init__(self, stack: contextlib.ExitStack, device_number: int) -> None:
        """Traces until `stack` closes. A write that is under way at the start may count as a gap."""
        major = os.major(device_number)
        minor = os.minor(device_number)
        self._device = Path(f"/sys/dev/block/{major}:{minor}")
        folder, self._pipe = _new_instance(stack)
        self._size_file = folder / "buffer_size_kb"
        self._size_kib = max(BUFFERS_KIB // (os.cpu_count() or 1), CPU_BUFFER_KIB_MIN)
        if not int((iostats := self._device / "queue/iostats").read_text()):
            iostats.write_text("1")
        settings = {
            "options/context-info": 0,  # leaves out the names of processes, which tasks choose
            "options/disable_on_free": 1,
            self._size_file.name: self._size_kib,
            f"{_EVENT}/filter": f'dev == {major << _MINOR_BITS | minor} && nr_sector > 0 && !(rwbs ~ "R*")',
            f"{_EVENT}/enable": 1,
        }
        stack.enter_context((folder / "free_buffer").open("w"))  # frees the memory also if this process is killed
        for name, value in settings.items():
            (folder / name).write_text(str(value))
        self._sectors = self._counted_sectors()

    def read(self) -> Blocks:
        """Returns the blocks that were written since the last call."""
        blocks = Blocks()
        with contextlib.suppress(BlockingIOError):
            for _ in range(READS_AT_ONCE_MAX):
                if not (lines := os.read(self._pipe, READ_BYTES)):
                    break
                for sector, count in _LINE.findall(lines):
                    blocks.add(int(sector) * SECTOR_BYTES, int(count) * SECTOR_BYTES)
                    self._sectors += int(count)
        return blocks

    def is_complete(self) -> bool:
        """Returns whether `read` has returned every write, and none is under way."""
        writes_in_flight = int((self._device / "inflight").read_text().split()[1])
        return not writes_in_flight and self._counted_sectors() == self._sectors

    def skip_gap(self) -> None:
        """Restarts counting, with a larger buffer."""
        self._size_kib = min(2 * self._size_kib, CPU_BUFFER_KIB_MAX)
        with contextlib.suppress(OSError):
            self._size_file.write_text(str(self._size_kib))
        self._sectors = self._counted_sectors()

    def _counted_sectors(self) -> int:
        columns = (self._device / "stat").read_text().split()
        return int(columns[_WRITTEN]) + int(columns[_DISCARDED])


def _new_instance(stack: contextlib.ExitStack) -> tuple[Path, int]:
    """Returns the folder of a new trace buffer, and its open pipe."""
    instances = _tracefs(stack) / "instances"
    with contextlib.ExitStack() as locked:
        locked.callback(os.close, lock := os.open(instances, os.O_RDONLY))
        fcntl.flock(lock, fcntl.LOCK_EX)
        for leftover in instances.glob(f"{PREFIX}*"):  # left by trackers that were killed
            _remove_if_unused(leftover)
        folder = instances / f"{PREFIX}{os.urandom(8).hex()}"
        folder.mkdir()
        stack.callback(_remove_if_unused, folder)
        stack.callback(os.close, pipe := os.open(folder / "trace_pipe", os.O_RDONLY | os.O_NONBLOCK))
    return folder, pipe


def _remove_if_unused(instance: Path) -> None:
    with contextlib.suppress(OSError):  # the kernel refuses while one of its files is open
        instance.rmdir()


def _tracefs(stack: contextlib.ExitStack) -> Path:
    """Returns the usual mount or, if there is none, one that only this process has."""
    if os.access("/sys/kernel/tracing/instances", os.W_OK):
        return Path("/sys/kernel/tracing")

    def call(*arguments: object) -> int:
        if (result := int(ctypes.CDLL(None, use_errno=True).syscall(*arguments))) < 0:
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), "tracefs")
        return result

    stack.callback(os.close, context := call(_FSOPEN, b"tracefs", 0))
    call(_FSCONFIG, context, _CMD_CREATE, None, None, 0)
    stack.callback(os.close, mount := call(_FSMOUNT, context, 0, 0))
    return Path(f"/proc/self/fd/{mount}")
