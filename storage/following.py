"""Carries out following_plan.py: a volume that began with files of a project gets newer ones.

Which files it was given last stands in RECORD beside its data. All here is blocking, and may be done again from the
beginning wherever it was interrupted.
"""

from __future__ import annotations

import errno
import logging
import os
import stat
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from google.protobuf.message import DecodeError

from proto.shipped_pb2 import KeptFile, ShippedEntry, ShippedTree
from storage.beneath import opened_folder, placed, split
from storage.errors import NoSpace
from storage.following_plan import entries_of, plan_update
from storage.trees import CHUNK_BYTES, is_empty, read_all, read_at

log = logging.getLogger(__name__)

RECORD = "shipped.pb"
KEPT_TOLD_MAX = 100


def compare(data: Path, tree: ShippedTree) -> list[KeptFile]:
    """What would stay in the volume with its data here although the project has something else."""
    before = _recorded(data)
    if before.digest == tree.digest or not data.is_dir():
        return []
    root = _opened(data)
    try:
        old, new = entries_of(before), entries_of(tree)
        return plan_update(old, read_at(root, old.keys() | new.keys()), new).kept
    finally:
        os.close(root)


def follow(data: Path, files: Path, digest: str) -> list[KeptFile]:
    """Gives the volume the files of this digest, which are in the folder `files`; returns what it keeps instead. Raises
    NoSpace, OSError."""
    before = _recorded(data)
    if before.digest == digest:
        return []
    root, source = _opened(data), _opened(files)
    try:
        tree = ShippedTree(digest=digest, entries=read_all(source))
        old, new = entries_of(before), entries_of(tree)
        update = plan_update(old, read_at(root, old.keys() | new.keys()), new)
        if not before.digest and is_empty(data):
            top = tree.entries[0]
            os.fchown(root, top.uid, top.gid)
            os.fchmod(root, top.mode)
        for entry in update.remove:
            _remove(root, entry)
        for entry in update.write:
            if not _write(root, source, entry):
                update.kept.append(KeptFile(path=entry.path, reason=KeptFile.REASON_CHANGED))
        _record(data, tree)
    except OSError as error:
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            raise NoSpace(f"the disk below {data.parent} is full") from None
        raise
    finally:
        os.close(root)
        os.close(source)
    return update.kept


def begun_with(data: Path) -> ShippedTree:
    """What the volume was given last; without a digest: nothing."""
    return _recorded(data)


def names_of(kept: Iterable[KeptFile]) -> str:
    """For a log."""
    return ", ".join(os.fsdecode(each.path) for each in list(kept)[:KEPT_TOLD_MAX])


def _opened(folder: Path) -> int:
    return os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)


def _recorded(data: Path) -> ShippedTree:
    try:
        return ShippedTree.FromString(data.with_name(RECORD).read_bytes())
    except FileNotFoundError:
        return ShippedTree()
    except DecodeError:
        log.warning("%s cannot be read: every file in %s counts as changed", RECORD, data)
        return ShippedTree()


def _record(data: Path, tree: ShippedTree) -> None:
    fresh = data.with_name(f"{RECORD}.new")
    fresh.write_bytes(tree.SerializeToString())
    fresh.replace(data.with_name(RECORD))


def _remove(root: int, entry: ShippedEntry) -> None:
    folders, name = split(entry.path)
    with suppress(FileNotFoundError, NotADirectoryError), opened_folder(root, folders) as folder:
        if entry.kind != ShippedEntry.KIND_FOLDER:
            os.unlink(name, dir_fd=folder)
            return
        with suppress(OSError):  # the app has something of its own in it
            os.rmdir(name, dir_fd=folder)


def _write(root: int, source: int, entry: ShippedEntry) -> bool:
    """False where something that the app has made meanwhile is in the way."""
    folders, name = split(entry.path)
    try:
        with opened_folder(root, folders) as folder:
            if entry.kind == ShippedEntry.KIND_FOLDER:
                with suppress(FileExistsError):
                    os.mkdir(name, 0o700, dir_fd=folder)
                with opened_folder(folder, [name]) as made:
                    os.fchown(made, entry.uid, entry.gid)
                    os.fchmod(made, entry.mode)
            elif entry.kind == ShippedEntry.KIND_LINK:
                with placed(folder, name) as temporary:
                    os.symlink(entry.content, temporary, dir_fd=folder)
                    os.chown(temporary, entry.uid, entry.gid, dir_fd=folder, follow_symlinks=False)
            else:
                _copy(source, folder, name, entry)
    except (FileNotFoundError, NotADirectoryError, IsADirectoryError, FileExistsError):
        return False
    return True


def _copy(source: int, folder: int, name: bytes, entry: ShippedEntry) -> None:
    above, last = split(entry.path)
    with opened_folder(source, above) as there, placed(folder, name) as temporary:
        reading = os.open(last, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=there)
        with os.fdopen(reading, "rb", buffering=0) as file:
            flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
            with os.fdopen(os.open(temporary, flags, 0o600, dir_fd=folder), "wb") as copy:
                while data := file.read(CHUNK_BYTES):
                    copy.write(data)
                copy.flush()
                os.fchown(copy.fileno(), entry.uid, entry.gid)
                os.fchmod(copy.fileno(), stat.S_IMODE(entry.mode))  # after the owner, whose change takes bits away
                info = os.fstat(reading)
                os.utime(copy.fileno(), ns=(info.st_atime_ns, info.st_mtime_ns))
