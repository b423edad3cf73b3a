"""Identifies a file or folder, and finds it again after it was renamed or mounted over. All functions block.

A path says only what is there now. A file handle (open_by_handle_at(2)) names one inode for its whole life, also across
reboots, and no copy has the same one. On a file system without handles, a place is found only at its path.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import struct
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

from storage import mount_table

_AT_FDCWD = -100
_AT_SYMLINK_FOLLOW = 0x400
_HANDLE_BYTES_MAX = 128
_HEADER = struct.Struct("Ii")  # struct file_handle: size and type
_libc = ctypes.CDLL(None, use_errno=True)


@dataclass(frozen=True)
class Place:
    path: str  # where it was when it was recorded
    inode: int
    handle: str  # hexadecimal; empty if the file system has none
    file_system: str
    # These two are valid until a reboot.
    device: int
    disk: str

    def is_at(self, path: Path) -> bool:
        """Returns whether the path leads to this place, which is in use and so cannot have given its inode away."""
        try:
            info = path.stat()
        except OSError:
            return False
        return (info.st_dev, info.st_ino) == (self.device, self.inode)

    def was_at(self, path: Path) -> bool:
        """Works like `is_at` for a place that was recorded at any time, also before a reboot."""
        try:
            return path.stat().st_ino == self.inode and _handle(path) == self.handle
        except OSError:
            return False


def place_of(path: Path) -> Place:
    """Raises OSError."""
    info = path.stat()
    mount = mount_table.mount_of(path)
    return Place(str(path), info.st_ino, _handle(path), mount.file_system, info.st_dev, mount.disk)


def path_of(file: int) -> Path:
    """Returns a path by which this process and the programs that it runs reach an open file or folder."""
    return Path(f"/proc/{os.getpid()}/fd/{file}")


def find(place: Place, stack: contextlib.ExitStack) -> Path | None:
    """Searches all file systems of the place's type. The returned path is valid until `stack` is closed."""
    mounts = (mount for mount in mount_table.mounts().values() if mount.file_system == place.file_system)
    return next(filter(place.was_at, _candidates(place, _uncovered(mounts), stack)), None)


def find_in_use(place: Place, other_mounts: Iterable[Path], stack: contextlib.ExitStack) -> Path | None:
    """Works like `find` for a place of this boot. `other_mounts` lead to its disk, even if the host has none."""
    return next(filter(place.is_at, _candidates(place, [*_mounts_of_disk(place), *other_mounts], stack)), None)


def can_be_found(place: Place, other_mounts: Iterable[Path]) -> bool:
    """Returns whether a place of this boot that `find_in_use` does not find is deleted, rather than out of reach."""
    return bool(place.handle) and bool([*_mounts_of_disk(place), *other_mounts])


def _mounts_of_disk(place: Place) -> Iterator[Path]:
    return _uncovered(mount for mount in mount_table.mounts().values() if mount.disk == place.disk)


def _uncovered(mounts: Iterable[mount_table.Mount]) -> Iterator[Path]:
    """Yields a mount point for each disk, a writable one if there is any."""
    disks = set()
    for mount in sorted(mounts, key=lambda mount: mount.read_only):
        with contextlib.suppress(OSError):
            if mount.disk not in disks and mount.point.is_dir() and mount_table.mount_id(mount.point) == mount.id:
                disks.add(mount.disk)
                yield mount.point


def _candidates(place: Place, mount_points: Iterable[Path], stack: contextlib.ExitStack) -> Iterator[Path]:
    for mount_point in mount_points if place.handle else ():
        with contextlib.suppress(OSError):
            mount = os.open(mount_point, os.O_RDONLY | os.O_NONBLOCK | os.O_CLOEXEC)
            file = _libc.open_by_handle_at(mount, bytes.fromhex(place.handle), os.O_PATH | os.O_CLOEXEC)
            os.close(mount)
            if file >= 0:
                stack.callback(os.close, file)
                if os.fstat(file).st_nlink:
                    yield path_of(file)
    with contextlib.suppress(OSError):
        stack.callback(os.close, file := os.open(place.path, os.O_PATH | os.O_CLOEXEC))
        yield path_of(file)


def _handle(path: Path) -> str:
    handle = ctypes.create_string_buffer(_HEADER.pack(_HANDLE_BYTES_MAX, 0), _HEADER.size + _HANDLE_BYTES_MAX)
    if _libc.name_to_handle_at(_AT_FDCWD, bytes(path), handle, ctypes.byref(ctypes.c_int()), _AT_SYMLINK_FOLLOW):
        return ""
    return handle.raw[: _HEADER.size + _HEADER.unpack_from(handle)[0]].hex()
