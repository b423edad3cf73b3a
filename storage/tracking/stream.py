"""Defines the format in which a disk image or its changed blocks are sent, and in which the receiver journals it.

MAGIC is followed by ranges: an offset, a length, and whether data follow or the range is zero. A later range overwrites
an earlier one. The last has the length 0, and the size of the image as its offset.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import IO

from storage.errors import NoSpace, StorageFailure
from storage.extents import read_exactly, read_ranges

MAGIC = b"fairway tracked 1"
# `Spool` leaves this much of the disk free: RESERVE_BYTES or the fraction RESERVE_SHARE, whichever is smaller.
RESERVE_BYTES = 1 << 30
RESERVE_SHARE = 0.02

UNCHECKED_BYTES_MAX = 8 << 20  # written between two checks of the free space


def ranges(source: IO[bytes], size_bytes_max: int) -> Iterator[tuple[int, int, bytes]]:
    """Checks the start of a stream, and returns its ranges."""
    if read_exactly(source, len(MAGIC)) != MAGIC:
        raise StorageFailure("the hosts do not agree yet on whether the volume has copies")
    return read_ranges(source, size_bytes_max)


def apply(source: IO[bytes], image: int) -> None:
    """Writes a stream's data to an image that is large enough, and already zero where the stream says so."""
    for offset, _, data in ranges(source, os.fstat(image).st_size):
        if data and os.pwrite(image, data, offset) != len(data):
            raise NoSpace("the disk of its pool is full")
    os.fsync(image)
    os.posix_fadvise(image, 0, 0, os.POSIX_FADV_DONTNEED)


class Spool:
    """Writes to a temporary file in `folder`, and raises NoSpace before it would fill the disk for other volumes."""

    def __init__(self, file: IO[bytes], folder: Path) -> None:
        self._file = file
        self._folder = folder
        self._unchecked_bytes = 0

    def write(self, data: bytes) -> None:
        self._unchecked_bytes += len(data)
        if self._unchecked_bytes > UNCHECKED_BYTES_MAX:
            disk = shutil.disk_usage(self._folder)
            self._unchecked_bytes = 0
            if disk.free < min(RESERVE_BYTES, disk.total * RESERVE_SHARE):
                raise NoSpace(f"the disk of {self._folder.parent} has no room for the changes beside the image")
        self._file.write(data)
