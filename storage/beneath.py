"""Accesses files below a folder that others may change concurrently, without ever following a symlink."""

from __future__ import annotations

import ctypes
import errno
import io
import os
import re
import secrets
import stat
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

_FOLDER_FLAGS = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
# <linux/fs.h>
RENAME_NOREPLACE = 1
RENAME_EXCHANGE = 2
TEMPORARY = re.compile(rb"\.fairway-[0-9a-f]{16}")  # matches the results of `temporary_name`
_libc = ctypes.CDLL(None, use_errno=True)


@contextmanager
def opened_top(path: Path) -> Iterator[int]:
    """Yields a descriptor of the folder. Raises NotADirectoryError if the last component is a symlink."""
    folder = os.open(path, _FOLDER_FLAGS)
    try:
        yield folder
    finally:
        os.close(folder)


@contextmanager
def opened_folder(root: int, parts: Sequence[bytes]) -> Iterator[int]:
    """Yields a descriptor of the folder. Raises FileNotFoundError, or NotADirectoryError (also for a symlink)."""
    folder = open_folder(root, parts)
    try:
        yield folder
    finally:
        os.close(folder)


def open_folder(root: int, parts: Sequence[bytes]) -> int:
    """Works like `opened_folder`, but the caller closes the descriptor."""
    current = os.dup(root)
    try:
        for name in parts:
            child = os.open(name, _FOLDER_FLAGS, dir_fd=current)
            os.close(current)
            current = child
    except BaseException:
        os.close(current)
        raise
    return current


def opened_file(folder: int, name: bytes) -> io.BufferedReader:
    """Opens a regular file for reading. Raises FileNotFoundError for anything else, which it does not open."""
    descriptor = os.open(name, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=folder)
    try:
        if not stat.S_ISREG(os.fstat(descriptor).st_mode):
            raise FileNotFoundError(errno.ENOENT, "it is not a regular file", os.fsdecode(name))
        return Path(f"/proc/self/fd/{descriptor}").open("rb")
    finally:
        os.close(descriptor)


def rename_with(flag: int, old_folder: int, old: bytes, new_folder: int, new: bytes) -> bool:
    """Calls renameat2(2). Returns False if the file system lacks the flag, as NFS does. Raises OSError."""
    if not _libc.renameat2(old_folder, old, new_folder, new, flag):
        return True
    if (code := ctypes.get_errno()) in (errno.EINVAL, errno.ENOSYS, errno.ENOTSUP):
        return False
    raise OSError(code, os.strerror(code), os.fsdecode(new))


def exchange(first: int, second: int, name: bytes) -> None:
    """Exchanges what two folders have under this name; in one step, if their file system can. Raises OSError."""
    if not rename_with(RENAME_EXCHANGE, first, name, second, name):
        temporary = os.urandom(8).hex()
        os.rename(name, temporary, src_dir_fd=first, dst_dir_fd=first)
        os.rename(name, name, src_dir_fd=second, dst_dir_fd=first)
        os.rename(temporary, name, src_dir_fd=first, dst_dir_fd=second)


def split(path: bytes) -> tuple[list[bytes], bytes]:
    """Splits a path into its parent components and its last name."""
    *folders, name = path.split(b"/")
    return folders, name


@contextmanager
def temporary_name(folder: int, name: bytes) -> Iterator[bytes]:
    """Yields a temporary name in `folder`, which is renamed to `name` on success and removed on failure."""
    temporary = f".fairway-{secrets.token_hex(8)}".encode()
    try:
        yield temporary
        os.rename(temporary, name, src_dir_fd=folder, dst_dir_fd=folder)
    except BaseException:
        with suppress(OSError):
            os.unlink(temporary, dir_fd=folder)
        raise
