"""Files below a folder whose contents others may change meanwhile: no link is ever followed."""

from __future__ import annotations

import ctypes
import errno
import os
import secrets
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

_FOLDER = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
RENAME_NOREPLACE, RENAME_EXCHANGE = 1, 2  # <linux/fs.h>
_libc = ctypes.CDLL(None, use_errno=True)


@contextmanager
def opened_top(path: Path) -> Iterator[int]:
    """A descriptor of the folder. Raises NotADirectoryError also where its last name is a link."""
    folder = os.open(path, _FOLDER)
    try:
        yield folder
    finally:
        os.close(folder)


@contextmanager
def opened_folder(root: int, parts: Sequence[bytes]) -> Iterator[int]:
    """A descriptor of the folder. Raises FileNotFoundError; NotADirectoryError also where a part is a link."""
    folder = open_folder(root, parts)
    try:
        yield folder
    finally:
        os.close(folder)


def open_folder(root: int, parts: Sequence[bytes]) -> int:
    """As `opened_folder`, for the caller to close."""
    here = os.dup(root)
    try:
        for part in parts:
            below = os.open(part, _FOLDER, dir_fd=here)
            os.close(here)
            here = below
    except BaseException:
        os.close(here)
        raise
    return here


def rename_with(flag: int, old_folder: int, old: bytes, new_folder: int, new: bytes) -> bool:
    """renameat2(2). False where the file system does not support the flag, as NFS. Raises OSError."""
    if not _libc.renameat2(old_folder, old, new_folder, new, flag):
        return True
    if (code := ctypes.get_errno()) in (errno.EINVAL, errno.ENOSYS, errno.ENOTSUP):
        return False
    raise OSError(code, os.strerror(code), os.fsdecode(new))


def split(path: bytes) -> tuple[list[bytes], bytes]:
    """The folders on the way, and the last name."""
    *folders, name = path.split(b"/")
    return folders, name


@contextmanager
def placed(folder: int, name: bytes) -> Iterator[bytes]:
    """A temporary name in `folder` to make something under, which gets `name` in the end; on failure it goes away."""
    temporary = f".fairway-{secrets.token_hex(8)}".encode()
    try:
        yield temporary
        os.rename(temporary, name, src_dir_fd=folder, dst_dir_fd=folder)
    except BaseException:
        with suppress(OSError):
            os.unlink(temporary, dir_fd=folder)
        raise
