"""Creates, reads and writes the FIFOs that carry a container's stdio between containerd's shim and the daemon."""

from __future__ import annotations

import contextlib
import fcntl
import os
from collections.abc import Collection
from pathlib import Path
from typing import Protocol

import trio

PIPE_SIZE_BYTES = 1024 * 1024
READ_SIZE_BYTES_MAX = 64 * 1024


def make(path: Path) -> None:
    """Creates a FIFO that only root can open. Keeps an existing one and its contents."""
    path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    with contextlib.suppress(FileExistsError):
        os.mkfifo(path, 0o600)


class FifoReader:
    """Reads a FIFO. Open it first, because the shim blocks until there is a reader."""

    def __init__(self, path: Path, pipe_size_bytes: int = PIPE_SIZE_BYTES) -> None:
        self._file = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
        # This fails above /proc/sys/fs/pipe-max-size or the user's quota. The default 64 KiB still works.
        with contextlib.suppress(OSError):
            fcntl.fcntl(self._file, fcntl.F_SETPIPE_SZ, pipe_size_bytes)

    async def read(self) -> bytes:
        """Returns at least one byte, or b"" once all writers have closed. A writer must have opened the FIFO."""
        while True:
            try:
                return os.read(self._file, READ_SIZE_BYTES_MAX)
            except BlockingIOError:
                await trio.lowlevel.wait_readable(self._file)

    async def read_after_open(self) -> bytes:
        """Waits for a writer and reads. Use it first, since `read` mistakes a missing writer for EOF."""
        await trio.lowlevel.wait_readable(self._file)
        return await self.read()

    async def wait(self) -> None:
        """Waits for data or EOF."""
        await trio.lowlevel.wait_readable(self._file)

    @property
    def file(self) -> int:
        """Returns the non-blocking file descriptor."""
        return self._file

    def close(self) -> None:
        if self._file >= 0:
            trio.lowlevel.notify_closing(self._file)
            os.close(self._file)
            self._file = -1


class FifoWriter:
    """Writes to a process's standard input."""

    def __init__(self, path: Path) -> None:
        # O_WRONLY would fail until there is a reader. This descriptor is never read.
        self._file = os.open(path, os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)

    async def write(self, data: bytes) -> None:
        """Waits while the pipe is full; raises BrokenPipeError after `close`."""
        view = memoryview(data)
        while view:
            if self._file < 0:
                raise BrokenPipeError("standard input is closed")
            try:
                view = view[os.write(self._file, view) :]
            except BlockingIOError:
                await trio.lowlevel.wait_writable(self._file)

    def close(self) -> None:
        if self._file >= 0:
            trio.lowlevel.notify_closing(self._file)
            os.close(self._file)
            self._file = -1


class FifoKeeper(Protocol):
    """Holds FIFOs open while the daemon is down, since closing the last descriptor discards their data.

    Names, such as "TASK.out", are unique on the host.
    """

    def keep(self, name: str, file: int) -> None:
        """Holds the descriptor until it is dropped. Does nothing if the name is already held."""

    def drop(self, name: str) -> None:
        """Releases the descriptor, if it is held."""

    def kept(self) -> Collection[str]: ...


class NoKeeper:
    """Holds nothing, so a task that exits while the daemon is down loses its unread output."""

    def keep(self, name: str, file: int) -> None: ...
    def drop(self, name: str) -> None: ...
    def kept(self) -> Collection[str]:
        return ()
