"""Clones image files and sends the differences between clones, as a program that needs only the standard library.

    extents.py clone IMAGE CLONE [MOUNT]       freezes the file system at MOUNT meanwhile
    extents.py send IMAGE [PARENT]
    extents.py receive IMAGE BYTES_MAX [PARENT]

Clones share unchanged extents, so comparing the extents' physical positions finds the changes without reading data.
The stream is a series of ranges (offset, length, whether data follow). The last has length 0, and the file's size as
its offset.
"""

from __future__ import annotations

import bisect
import ctypes
import errno
import fcntl
import itertools
import os
import struct
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import IO

CHUNK_BYTES = 1 << 20
EXTENTS_PER_CALL = 4096
# <linux/fs.h>
FICLONE = 0x40049409
FIFREEZE = 0xC0045877
FITHAW = 0xC0045878
_FIEMAP = 0xC020660B
# <linux/fiemap.h>
_MAP = struct.Struct("QQIII4x")
_EXTENT = struct.Struct("QQQ16xI12x")
_SYNC = 0x1
_UNWRITTEN = 0x800
_LOCATION_UNKNOWN = 0x2 | 0x4 | 0x8 | 0x100
_PUNCH_HOLE = 0x3
RANGE = struct.Struct("!QQ?")
Extent = tuple[int, int, int | None]  # start, end, physical offset minus start (None if unknown)
Range = tuple[int, int, bool]  # start, end, has data


def differences(new: Sequence[Extent], old: Sequence[Extent]) -> Iterator[Range]:
    """Yields the ranges in which two files may differ."""

    def extent_at(extents: Sequence[Extent], offset: int) -> Extent | None:
        index = bisect.bisect_right(extents, offset, key=lambda extent: extent[0]) - 1
        return extents[index] if index >= 0 and offset < extents[index][1] else None

    for start, end in itertools.pairwise(sorted({edge for extent in (*new, *old) for edge in extent[:2]})):
        new_extent = extent_at(new, start)
        old_extent = extent_at(old, start)
        if new_extent is None and old_extent is not None:
            yield start, end, False
        elif new_extent is not None and (old_extent is None or new_extent[2] is None or new_extent[2] != old_extent[2]):
            yield start, end, True


def _extents(file: int) -> list[Extent]:
    extents: list[Extent] = []
    offset = 0
    while True:
        header = _MAP.pack(offset, 1 << 62, _SYNC, 0, EXTENTS_PER_CALL)
        buffer = bytearray(header) + bytes(_EXTENT.size * EXTENTS_PER_CALL)
        fcntl.ioctl(file, _FIEMAP, buffer)
        count = _MAP.unpack_from(buffer)[3]
        if not count:
            return extents
        for start, physical, length, flags in _EXTENT.iter_unpack(buffer[_MAP.size :][: count * _EXTENT.size]):
            offset = start + length
            if not flags & _UNWRITTEN:
                extents.append((start, offset, None if flags & _LOCATION_UNKNOWN else physical - start))


def data_ranges(file: int, offset: int = 0) -> Iterator[Range]:
    """Yields the ranges that are not holes, from `offset` on."""
    end = offset
    while True:
        try:
            start = os.lseek(file, end, os.SEEK_DATA)
        except OSError as error:
            if error.errno == errno.ENXIO:
                return
            raise
        end = os.lseek(file, start, os.SEEK_HOLE)
        yield start, end, True


def _create_empty(path: str) -> int:
    Path(path).unlink(missing_ok=True)
    return os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600)


def clone(image: str, target: str, mount: str = "") -> None:
    source = os.open(image, os.O_RDONLY)
    file = _create_empty(target)
    mount_root = os.open(mount, os.O_RDONLY) if mount else None
    if mount_root is not None and not os.path.ismount(mount):
        raise OSError(f"{mount} is not mounted")
    try:
        if mount_root is not None:
            fcntl.ioctl(mount_root, FIFREEZE)
        fcntl.ioctl(file, FICLONE, source)
    finally:
        if mount_root is not None:  # also thaws a file system that a killed clone left frozen
            fcntl.ioctl(mount_root, FITHAW)


def send(image: str, parent: str = "") -> None:
    file = os.open(image, os.O_RDONLY)
    stdout = sys.stdout.buffer
    size = os.fstat(file).st_size
    ranges = differences(_extents(file), _extents(os.open(parent, os.O_RDONLY))) if parent else [*data_ranges(file)]
    for start, end, has_data in ranges:
        for offset in range(start, min(end, size), CHUNK_BYTES):
            length = min(CHUNK_BYTES, min(end, size) - offset)
            data = os.pread(file, length, offset) if has_data else b""
            if has_data and len(data) != length:
                raise OSError(f"{image} cannot be read at byte {offset}")
            stdout.write(RANGE.pack(offset, length, has_data) + data)
    stdout.write(RANGE.pack(size, 0, False))
    stdout.flush()


def receive(image: str, bytes_max: str, parent: str = "") -> None:
    file = _create_empty(image)
    libc = ctypes.CDLL(None, use_errno=True)
    if parent:
        fcntl.ioctl(file, FICLONE, os.open(parent, os.O_RDONLY))
    for offset, length, data in read_ranges(sys.stdin.buffer, int(bytes_max)):
        if not length:
            os.ftruncate(file, offset)
        elif data:
            if os.pwrite(file, data, offset) != length:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        elif libc.fallocate64(file, _PUNCH_HOLE, ctypes.c_int64(offset), ctypes.c_int64(length)):
            raise OSError(os.strerror(ctypes.get_errno()))


def read_ranges(source: IO[bytes], size_bytes_max: int) -> Iterator[tuple[int, int, bytes]]:
    """Yields the offset, length and data of each range, the last one included."""
    length = 1
    while length:
        offset, length, has_data = RANGE.unpack(read_exactly(source, RANGE.size))
        if (has_data and length > CHUNK_BYTES) or offset + length > size_bytes_max:
            raise OSError("the stream is larger than the volume")
        yield offset, length, read_exactly(source, length) if has_data else b""


def read_exactly(source: IO[bytes], count: int) -> bytes:
    data = source.read(count)
    if len(data) != count:
        raise OSError("the stream broke off")
    return data


if __name__ == "__main__":
    try:
        {"clone": clone, "send": send, "receive": receive}[sys.argv[1]](*sys.argv[2:])  # type: ignore[operator]
    except OSError as failure:
        sys.exit(f"cannot {sys.argv[1]} the image: {failure}")
