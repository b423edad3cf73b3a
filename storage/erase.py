"""Deletes volume data permanently. `./run check` enforces that no other module does.

Each function is named after the kind of data that it may safely delete. Any other data must be moved to the trash
(storage/trash.py). All functions except `subvolumes` block. A *copy* is a replica of a volume on another host.
"""

from __future__ import annotations

import errno
import fcntl
import os
import shutil
import stat
import struct
import subprocess
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path

from proto.process import durable
from storage.mounting import run

REMOVING = ".removing-"
_SCRATCH = (REMOVING, ".data.importing", ".data.fill", ".incoming", ".received", ".convert", "incoming", ".sqlite-")
# <linux/fs.h>
_GET_FLAGS = 0x80086601
_SET_FLAGS = 0x40086602
_IMMUTABLE_OR_APPEND = 0x30
_SET_SUBVOLUME_FLAGS = 0x4008941A  # <linux/btrfs.h>


def scratch(path: Path) -> None:
    """Removes temporary data that Fairway staged for an import, a transfer or a conversion."""
    assert any(part.startswith(_SCRATCH) for part in path.parts), f"{path} is not scratch space"
    _remove_tree(path)


def remove_superseded(path: Path) -> None:
    """Removes a snapshot or a copy's content, when the volume has the same or newer data."""
    _remove_tree(path)


def remove_discarded(folder: Path) -> None:
    """Atomically removes a volume, a copy or a trash entry that the cluster has discarded."""
    removing = folder.with_name(f"{REMOVING}{folder.name}")
    if folder.exists():
        _remove_tree(removing)
        try:
            durable.rename(folder, removing)
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
            _remove_in_place(folder, error)
    _remove_tree(removing)


def _remove_in_place(folder: Path, rename_error: OSError) -> None:
    """Removes a folder from a file system that is too full for a rename.

    The files that describe the folder go first, so that what a crash leaves is not taken for whole data.
    """
    with suppress(FileNotFoundError):
        for path in sorted(folder.iterdir(), key=Path.is_dir):
            _remove_tree(path)
    _remove_tree(folder)
    if folder.exists():
        raise rename_error


def unwritten(folder: Path) -> None:
    """Removes a folder that no task has written to: it has only files from a container image or a Compose project."""
    remove_discarded(folder)


def unwritten_file(folder: int, name: bytes) -> None:
    """Removes a file that came from a Compose project and that no task has changed."""
    os.unlink(name, dir_fd=folder)


def moved_file(folder: int, name: str) -> None:
    """Removes a file of which a durable copy has been made."""
    os.unlink(name, dir_fd=folder)


def record(path: Path) -> None:
    """Removes one of Fairway's own metadata files beside the data."""
    path.unlink(missing_ok=True)


async def subvolumes(paths: Sequence[Path]) -> None:
    """Removes btrfs subvolumes that are superseded or discarded."""
    await run(["btrfs", "subvolume", "delete", *paths])


def _remove_tree(path: Path) -> None:
    """Removes a file, a symlink or as much of a folder as possible. Does not follow symlinks."""
    with suppress(OSError):
        path.unlink()
    with suppress(RecursionError):
        shutil.rmtree(path, ignore_errors=True)
    if path.is_dir() and not path.is_symlink():  # tasks can create immutable files, and folders of any depth
        with suppress(OSError, RecursionError):
            for _, _, names, folder in os.fwalk(path):
                _unprotect(folder, names)
        subprocess.run(["rm", "-rf", "--", path], check=False, stderr=subprocess.DEVNULL)


def _unprotect(folder: int, names: Iterable[str]) -> None:
    """Makes a read-only btrfs subvolume writable, and clears the flags of chattr(1) that forbid a removal."""
    with suppress(OSError):
        fcntl.ioctl(folder, _SET_SUBVOLUME_FLAGS, bytes(8))
    for name in (".", *names):
        with suppress(OSError):
            if stat.S_IFMT(os.stat(name, dir_fd=folder, follow_symlinks=False).st_mode) in (stat.S_IFDIR, stat.S_IFREG):
                file = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC, dir_fd=folder)
                try:
                    (flags,) = struct.unpack("I", fcntl.ioctl(file, _GET_FLAGS, bytes(4)))
                    fcntl.ioctl(file, _SET_FLAGS, struct.pack("I", flags & ~_IMMUTABLE_OR_APPEND))
                finally:
                    os.close(file)
