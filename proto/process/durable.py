"""Writes files so that they survive a power cut.

Every function blocks until the disk has the result, and raises OSError.

New content is synced before the rename, and the folder after it. A power cut leaves the old or the new content.
"""

from __future__ import annotations

import contextlib
import errno
import itertools
import os
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

SINGLE_SYNCS_MAX = 64  # for a larger tree, one sync of the whole file system is faster


@contextlib.contextmanager
def replacing(path: Path, mode: int = 0o600) -> Iterator[BinaryIO]:
    """Yields a new file that replaces `path` if the block succeeds.

    It has `mode` from the start, regardless of the umask.
    """
    temporary = path.with_name(f".{path.name[:40]}.{os.urandom(8).hex()}")
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | getattr(os, "O_BINARY", 0), 0o600)
    try:
        with os.fdopen(descriptor, "wb") as file:
            if sys.platform != "win32":
                with contextlib.suppress(PermissionError):  # FAT and some network shares have no modes
                    os.fchmod(descriptor, mode)
            yield file
        replace(temporary, path)
    except BaseException:
        temporary.unlink(missing_ok=True)
        raise


def write(path: Path, data: bytes, mode: int = 0o600) -> None:
    """Creates or replaces a file. A link at `path` is replaced, not followed."""
    with replacing(path, mode) as file:
        file.write(data)


def replace(source: Path, path: Path) -> None:
    """Syncs a finished file or folder, and renames it to `path`."""
    sync_tree(source)
    rename(source, path)


def rename(old: Path, new: Path) -> None:
    """Renames a file or folder whose content is already synced, and syncs both parent folders."""
    old.replace(new)
    for folder in {new.parent, old.parent}:
        sync(folder)


def make_folder(path: Path, mode: int = 0o777) -> None:
    """Creates a folder and its missing parents. As with `mkdir -p`, only the last one gets `mode`."""
    if not path.is_dir():
        make_folder(path.parent)
        path.mkdir(mode=mode, exist_ok=True)
        sync(path.parent)


def sync(path: Path) -> None:
    """Syncs a file, or the names in a folder."""
    is_folder = path.is_dir()
    try:
        with _open_descriptor(path) as descriptor:
            os.fsync(descriptor)
    except OSError as error:
        # Some network file systems cannot sync a folder, and a write-only folder cannot be opened.
        if not is_folder or error.errno not in (errno.EINVAL, errno.ENOTSUP, errno.EACCES):
            raise


def sync_tree(top: Path) -> None:
    """Syncs a file, or a folder with everything in it. Links are not followed."""
    paths = [*itertools.islice(_files_and_folders(top), SINGLE_SYNCS_MAX + 1)]
    if len(paths) > SINGLE_SYNCS_MAX:
        sync_file_system(top)
    else:
        for path in paths:
            sync(path)


def sync_file_system(path: Path) -> None:
    """Syncs the whole file system that holds `path`. It works only on Linux."""
    import ctypes  # imported late, because it would slow the command line's start

    with _open_descriptor(path) as descriptor:
        if ctypes.CDLL(None, use_errno=True).syncfs(descriptor):
            raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()), str(path))
        os.fsync(descriptor)  # without a journal, ext4 flushes the disk's cache only on fsync


def _files_and_folders(path: Path) -> Iterator[Path]:
    yield path
    if path.is_dir():
        with os.scandir(path) as entries:
            for entry in entries:
                if entry.is_dir(follow_symlinks=False) or entry.is_file(follow_symlinks=False):
                    yield from _files_and_folders(Path(entry.path))


@contextlib.contextmanager
def _open_descriptor(path: Path) -> Iterator[int]:
    # Windows can sync only files that are open for writing, and cannot open folders.
    descriptor = os.open(path, os.O_RDWR if sys.platform == "win32" else os.O_RDONLY | os.O_NONBLOCK)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
