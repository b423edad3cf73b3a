"""Locks the file of a volume's disk image, and reserves its space. Blocking."""

from __future__ import annotations

import contextlib
import ctypes
import errno
import fcntl
import os
import time
from collections.abc import Iterator
from pathlib import Path

from spec.formatting import bytes_text
from storage.errors import InUse, NoSpace

IMAGE = "image"  # in the folder of a volume
INCOMING = "incoming"  # an incomplete image, in the same folder
DETACH_S_MAX = 5.0
_libc = ctypes.CDLL(None, use_errno=True)


@contextlib.contextmanager
def lock_detached(image: Path, shared: bool = False) -> Iterator[int]:
    """Waits until no loop device uses the image, then locks it and yields its descriptor. Blocking.

    A loop device keeps the lock of its file, so an image never has two loop devices.
    """
    with image.open("r+b", 0) as file:
        until_s = time.monotonic() + DETACH_S_MAX
        while True:
            try:
                fcntl.flock(file, (fcntl.LOCK_SH if shared else fcntl.LOCK_EX) | fcntl.LOCK_NB)
                break
            except BlockingIOError:
                if time.monotonic() > until_s:
                    raise InUse(f"{image} is still in use; `losetup -j {image}` shows its device") from None
                time.sleep(0.02)
        yield file.fileno()


def fill_holes(file: int) -> None:
    """Allocates a file's holes without posix_fallocate(3), which could write to a file in use. Blocking."""
    size = os.fstat(file).st_size
    failed = size and _libc.fallocate64(file, 0, ctypes.c_int64(0), ctypes.c_int64(size))
    if failed and (code := ctypes.get_errno()) != errno.EOPNOTSUPP:
        raise OSError(code, os.strerror(code))


def reserve(file: int, size_bytes: int) -> None:
    """Grows the file to at least this size, fully allocated. Raises NoSpace or OSError."""
    before = os.fstat(file)
    disk = os.fstatvfs(file)
    try:
        if size_bytes - before.st_blocks * 512 > disk.f_bavail * disk.f_frsize:
            raise OSError(errno.ENOSPC, "")  # fail without filling the disk for others
        fill_holes(file)
        if size_bytes > before.st_size:
            os.posix_fallocate(file, before.st_size, size_bytes - before.st_size)
        os.fsync(file)
    except OSError as error:
        os.ftruncate(file, before.st_size)
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            raise NoSpace(f"the disk of its pool has no room for {bytes_text(size_bytes)}") from None
        raise
