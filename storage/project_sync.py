"""Updates a volume that was initialised from the files of a Compose project, when a deploy brings new ones.

The *shipped* files are those that a deploy uploads from the project's folder. RECORD, beside the data, lists the files
that were last shipped. A *kept* file is a conflict: the app has changed it, so the update leaves it alone. All
functions block, and can be repeated after an interruption.
"""

from __future__ import annotations

import errno
import logging
import os
import stat
from collections.abc import Collection, Iterable
from contextlib import suppress
from pathlib import Path

from google.protobuf.message import DecodeError

from proto.process import durable
from proto.shipped_pb2 import KeptFile, ShippedEntry, ShippedTree
from storage import erase
from storage.beneath import opened_folder, opened_top, split, temporary_name
from storage.errors import InvalidMount, NotFound, VolumeFull
from storage.mount_sources import checked_source
from storage.project_sync_plan import Update, entries_of, plan_update, spare_paths, while_rewriting
from storage.trees import CHUNK_BYTES, is_empty, read_all, read_at

log = logging.getLogger(__name__)

RECORD = "shipped.pb"
KEPT_REPORTED_MAX = 100


def compare(data: Path, tree: ShippedTree) -> list[KeptFile]:
    """Returns the conflicts that an update to the files in `tree` would have."""
    last_tree = _recorded_tree(data)
    if last_tree.digest == tree.digest or not data.is_dir():
        return []
    with opened_top(data) as root:
        return _plan(root, last_tree, tree).kept


def update_from_project(data: Path, files: Path, digest: str, mounted: Collection[bytes] = ()) -> list[KeptFile]:
    """Updates the volume from the folder `files`, and returns the conflicting files that it keeps.

    `mounted` lists the subpaths that tasks have mounted. They are never removed or replaced, or a later task would get
    a different file than the running ones. Raises VolumeFull or OSError.
    """
    last_tree = _recorded_tree(data)
    if last_tree.digest == digest:
        return []
    try:
        with opened_top(data) as root, opened_top(files) as source:
            tree = ShippedTree(digest=digest, entries=read_all(source))
            update = spare_paths(_plan(root, last_tree, tree), read_at(root, mounted))
            if not last_tree.digest and is_empty(data):
                root_entry = tree.entries[0]
                os.fchown(root, root_entry.uid, root_entry.gid)
                os.fchmod(root, root_entry.mode)
            if update.rewrite:
                _record(data, while_rewriting(last_tree, update.rewrite))
            for entry in update.remove:
                _remove(root, entry)
            obstructed_entries = [entry for entry in update.write if not _write(root, source, entry)]
            obstructed_entries += [entry for entry in update.rewrite if not _write(root, source, entry, in_place=True)]
            changed = (*update.remove, *update.write)
            for folders in {(), *(tuple(split(entry.path)[0]) for entry in changed)}:
                with suppress(FileNotFoundError, NotADirectoryError), opened_folder(root, folders) as folder:
                    durable.sync(Path(f"/proc/self/fd/{folder}"))
        _record(data, tree)
    except OSError as error:
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            raise VolumeFull(data) from None
        raise
    return update.kept + [KeptFile(path=entry.path, reason=KeptFile.REASON_CHANGED) for entry in obstructed_entries]


def last_shipped_tree(data: Path) -> ShippedTree:
    """Returns the tree that was last shipped to the volume. Its digest is empty if there was none."""
    return _recorded_tree(data)


def names_of(kept: Iterable[KeptFile]) -> str:
    """Formats the paths for a log message."""
    return ", ".join(os.fsdecode(file.path) for file in list(kept)[:KEPT_REPORTED_MAX])


def _plan(root: int, old_tree: ShippedTree, new_tree: ShippedTree) -> Update:
    old = entries_of(old_tree)
    new = entries_of(new_tree)
    return plan_update(old, read_at(root, old.keys() | new.keys()), new)


def _recorded_tree(data: Path) -> ShippedTree:
    try:
        return ShippedTree.FromString(checked_source(data.parent, RECORD, file=True).path.read_bytes())
    except NotFound:
        return ShippedTree()
    except (DecodeError, InvalidMount):
        log.warning("%s cannot be read: every file in %s counts as changed", RECORD, data)
        return ShippedTree()


def _record(data: Path, tree: ShippedTree) -> None:
    durable.write(data.with_name(RECORD), tree.SerializeToString())


def _remove(root: int, entry: ShippedEntry) -> None:
    folders, name = split(entry.path)
    with suppress(FileNotFoundError, NotADirectoryError), opened_folder(root, folders) as folder:
        if entry.kind != ShippedEntry.KIND_FOLDER:
            erase.unwritten_file(folder, name)
            return
        with suppress(OSError):  # the app has put its own files in the folder
            os.rmdir(name, dir_fd=folder)


def _write(root: int, source: int, entry: ShippedEntry, in_place: bool = False) -> bool:
    """Writes one entry. Returns False if something that the app has created meanwhile is in the way."""
    folders, name = split(entry.path)
    try:
        with opened_folder(root, folders) as folder:
            if entry.kind == ShippedEntry.KIND_FOLDER:
                with suppress(FileExistsError):
                    os.mkdir(name, 0o700, dir_fd=folder)
                with opened_folder(folder, [name]) as new_folder:
                    os.fchown(new_folder, entry.uid, entry.gid)
                    os.fchmod(new_folder, entry.mode)
            elif entry.kind == ShippedEntry.KIND_LINK:
                with temporary_name(folder, name) as temporary:
                    os.symlink(entry.content, temporary, dir_fd=folder)
                    os.chown(temporary, entry.uid, entry.gid, dir_fd=folder, follow_symlinks=False)
            elif in_place:
                _rewrite(source, folder, name, entry)
            else:
                with temporary_name(folder, name) as temporary:
                    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
                    _copy(source, entry, os.open(temporary, flags, 0o600, dir_fd=folder))
    except (FileNotFoundError, NotADirectoryError, IsADirectoryError, FileExistsError):
        return False
    return True


def _rewrite(source: int, folder: int, name: bytes, entry: ShippedEntry) -> None:
    path_descriptor = os.open(name, os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=folder)
    try:
        if not stat.S_ISREG(os.fstat(path_descriptor).st_mode):
            raise FileExistsError(name)
        _copy(source, entry, os.open(f"/proc/self/fd/{path_descriptor}", os.O_WRONLY | os.O_CLOEXEC))
    finally:
        os.close(path_descriptor)


def _copy(source: int, entry: ShippedEntry, target: int) -> None:
    """Copies a file with its attributes to `target`, and closes that descriptor."""
    parents, name = split(entry.path)
    with os.fdopen(target, "wb") as copy, opened_folder(source, parents) as folder:
        descriptor = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=folder)
        with os.fdopen(descriptor, "rb", buffering=0) as file:
            while data := file.read(CHUNK_BYTES):
                copy.write(data)
            copy.truncate()
            os.fchown(target, entry.uid, entry.gid)
            os.fchmod(target, stat.S_IMODE(entry.mode))  # after chown, which clears setuid and setgid
            info = os.fstat(descriptor)
            os.utime(target, ns=(info.st_atime_ns, info.st_mtime_ns))
            os.fsync(target)
