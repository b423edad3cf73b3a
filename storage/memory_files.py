"""Keeps files in memory on a ramfs, which unlike tmpfs is never swapped out."""

from __future__ import annotations

import ctypes
import os
import shutil
from pathlib import Path

from storage.errors import StorageFailure

# <sys/mount.h>
_MS_NOSUID = 0x2
_MS_NODEV = 0x4
_MS_NOEXEC = 0x8
_libc = ctypes.CDLL(None, use_errno=True)


class MemoryFiles:
    """Keeps one folder per owner, such as a task, below a root-only mount.

    The mount survives daemon restarts but not reboots.
    """

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    def write(self, owner: str, name: str, content: bytes, uid: int, gid: int, mode: int) -> Path:
        """Creates or replaces a file. Raises StorageFailure if it cannot be kept in memory."""
        self._mount()
        folder = self._folder / owner
        folder.mkdir(mode=0o700, exist_ok=True)
        return write_file(folder / name, content, uid, gid, mode)

    def remove(self, owner: str) -> None:
        """Removes all files of an owner. Existing mounts of them stay valid. Safe to repeat."""
        shutil.rmtree(self._folder / owner, ignore_errors=True)

    def owners(self) -> set[str]:
        """Returns the owners that have files here."""
        return {path.name for path in self._folder.iterdir()} if self._folder.is_dir() else set()

    def _mount(self) -> None:
        mount_memory(self._folder)


def mount_memory(folder: Path, group_id: int = 0) -> None:
    """Mounts a ramfs for root, optionally readable by a group. Safe to repeat. Raises StorageFailure."""
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    flags = ctypes.c_ulong(_MS_NOSUID | _MS_NODEV | _MS_NOEXEC)
    mounted = folder.stat().st_dev != folder.parent.stat().st_dev
    if not mounted and _libc.mount(b"fairway", os.fsencode(folder), b"ramfs", flags, b"mode=700"):
        raise StorageFailure(f"no secret can be kept in memory: a ramfs at {folder}: {os.strerror(ctypes.get_errno())}")
    if group_id:
        for path in (folder, *folder.iterdir()):
            os.chown(path, -1, group_id, follow_symlinks=False)
    folder.chmod(0o750 if group_id else 0o700)


def write_file(path: Path, content: bytes, uid: int, gid: int, mode: int) -> Path:
    """Creates or replaces a file with this owner and mode, and returns its path. Raises OSError."""
    path.unlink(missing_ok=True)
    file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    with os.fdopen(file, "wb") as stream:
        stream.write(content)
        os.fchown(file, uid, gid)
        os.fchmod(file, mode)
    return path
