"""Puts single files of a volume into the trash, and back. All functions block, and raise OSError.

The files are in the trash before anything replaces them, so an interruption loses none.
"""

from __future__ import annotations

import os
import shutil
import stat
from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from proto.process import durable
from proto.storage_pb2 import FoundVolume
from spec.volumes.trash import SOME_FILES
from storage import erase, trash
from storage.beneath import exchange, opened_file, opened_folder, opened_top, split

_STAGING_NAME = ".data.importing-files"


def keep_files(data: Path, paths: Collection[bytes], note: FoundVolume, copied: Collection[bytes] = ()) -> bool:
    """Makes an entry of the trash with the files and links at these paths, and returns whether there were any.

    The entry has hard links, except to the files in `copied`, which will be overwritten in place.
    """
    staging = data.with_name(_STAGING_NAME)
    erase.scratch(staging)
    if not paths:
        return False
    try:
        staging.mkdir(mode=0o700)
        with opened_top(data) as root, opened_top(staging) as top:
            _make_folder_like(root, top, b"data")
            with opened_folder(top, [b"data"]) as kept_root:
                count = sum(_keep(root, kept_root, path, path in copied) for path in paths)
        if count:
            durable.sync_tree(staging)
            note.trash.path = SOME_FILES
            trash.put_beside(staging, note)
    finally:
        erase.scratch(staging)
    return bool(count)


def put_back(data: Path, files: Path, note: FoundVolume | None) -> bool:
    """Moves all that is in the scratch folder `files` to its place in the volume, and leaves the rest as it is.

    What is in the way goes to the trash with this note. Returns whether there was any.
    """
    with opened_top(files) as source, opened_top(data) as root:
        moves = [*_moves(source, root, [])]
        in_the_way = [path for parts in moves for path in _files_at(root, parts)]
        has_entry = note is not None and keep_files(data, in_the_way, note)
        for *folders, name in moves:
            with opened_folder(source, folders) as new, opened_folder(root, folders) as old:
                if _kind(old, name):
                    exchange(new, old, name)
                else:
                    os.rename(name, name, src_dir_fd=new, dst_dir_fd=old)
                os.fsync(old)
    return has_entry


def _moves(source: int, root: int, folders: list[bytes]) -> Iterator[list[bytes]]:
    """Yields the paths below `source` that are not a folder on both sides."""
    with opened_folder(source, folders) as new, opened_folder(root, folders) as old:
        names = [*map(os.fsencode, os.listdir(new))]  # noqa: PTH208 a descriptor
        shared = {name for name in names if _kind(new, name) == _kind(old, name) == stat.S_IFDIR}
    for name in names:
        yield from _moves(source, root, [*folders, name]) if name in shared else [[*folders, name]]


def _files_at(root: int, parts: list[bytes]) -> Iterator[bytes]:
    """Yields the path if it is a file or a link, or else those below it."""
    pending = [parts]
    while pending:
        *folders, name = parts = pending.pop()
        with opened_folder(root, folders) as folder:
            kind = _kind(folder, name)
        if kind == stat.S_IFDIR:
            with opened_folder(root, parts) as folder:
                pending += [[*parts, os.fsencode(child)] for child in os.listdir(folder)]  # noqa: PTH208 a descriptor
        elif kind in (stat.S_IFREG, stat.S_IFLNK):
            yield b"/".join(parts)


def _kind(folder: int, name: bytes) -> int:
    try:
        return stat.S_IFMT(os.lstat(name, dir_fd=folder).st_mode)
    except FileNotFoundError:
        return 0


def _keep(root: int, kept_root: int, path: bytes, copies: bool) -> bool:
    folders, name = split(path)
    with suppress(FileNotFoundError, NotADirectoryError):  # the app has removed it
        _make_parents(root, kept_root, folders)
        with opened_folder(root, folders) as old, opened_folder(kept_root, folders) as new:
            if not copies:
                with suppress(OSError):  # btrfs links no file across subvolumes
                    os.link(name, name, src_dir_fd=old, dst_dir_fd=new, follow_symlinks=False)
                    return True
            _copy(old, new, name)
            return True
    return False


def _make_parents(root: int, kept_root: int, folders: Sequence[bytes]) -> None:
    for count, name in enumerate(folders):
        with opened_folder(kept_root, folders[:count]) as parent, opened_folder(root, folders[: count + 1]) as model:
            _make_folder_like(model, parent, name)


def _make_folder_like(model: int, parent: int, name: bytes) -> None:
    with suppress(FileExistsError):
        os.mkdir(name, 0o700, dir_fd=parent)
        with opened_folder(parent, [name]) as folder:
            _copy_attributes(os.fstat(model), folder)


def _copy(old: int, new: int, name: bytes) -> None:
    if stat.S_ISLNK((info := os.lstat(name, dir_fd=old)).st_mode):
        os.symlink(os.readlink(name, dir_fd=old), name, dir_fd=new)
        os.chown(name, info.st_uid, info.st_gid, dir_fd=new, follow_symlinks=False)
        return
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
    with opened_file(old, name) as file, os.fdopen(os.open(name, flags, 0o600, dir_fd=new), "wb") as copy:
        shutil.copyfileobj(file, copy)
        copy.flush()
        _copy_attributes(info, copy.fileno())


def _copy_attributes(info: os.stat_result, descriptor: int) -> None:
    os.fchown(descriptor, info.st_uid, info.st_gid)
    os.fchmod(descriptor, stat.S_IMODE(info.st_mode))
    os.utime(descriptor, ns=(info.st_atime_ns, info.st_mtime_ns))
