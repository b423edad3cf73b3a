"""Writes a planned update of project files into a volume that tasks may be using. Blocks, and raises OSError."""

from __future__ import annotations

import os
import stat
from contextlib import suppress
from pathlib import Path

from proto.process import durable
from proto.shipped_pb2 import ShippedEntry
from storage import erase
from storage.beneath import opened_file, opened_folder, split, temporary_name
from storage.project_sync_plan import Entries, Update
from storage.trees import CHUNK_BYTES, entry_at


def apply(root: int, source: int, update: Update, present: Entries) -> list[bytes]:
    """Copies the update's files from the folder `source`. `present` is what the plan saw in the volume.

    Returns the paths that it has left alone, because the app has changed them since.
    """
    seen = {**present}
    obstructed = []
    for entry in update.remove:
        if _remove(root, entry, seen[entry.path]):
            del seen[entry.path]
    for entries, in_place in ((update.write, False), (update.rewrite, True)):
        obstructed += [each.path for each in entries if not _write(root, source, each, seen.get(each.path), in_place)]
    for folders in {(), *(tuple(split(entry.path)[0]) for entry in (*update.remove, *update.write))}:
        with suppress(FileNotFoundError, NotADirectoryError), opened_folder(root, folders) as folder:
            durable.sync(Path(f"/proc/self/fd/{folder}"))
    return obstructed


def _check_as_seen(folder: int, name: bytes, seen: ShippedEntry | None) -> None:
    """Raises FileExistsError if the app has created or changed the file since the plan."""
    with suppress(FileNotFoundError):
        now = entry_at(folder, name, b"", lambda _: False)
        if seen is None or _state(now) != _state(seen):
            raise FileExistsError(name)


def _state(entry: ShippedEntry) -> tuple[object, ...]:
    return entry.kind, entry.size_bytes, entry.modified_unix_ns, entry.kind == ShippedEntry.KIND_LINK and entry.content


def _remove(root: int, entry: ShippedEntry, seen: ShippedEntry) -> bool:
    folders, name = split(entry.path)
    with suppress(FileNotFoundError, NotADirectoryError, FileExistsError), opened_folder(root, folders) as folder:
        if entry.kind != ShippedEntry.KIND_FOLDER:
            _check_as_seen(folder, name, seen)
            erase.unwritten_file(folder, name)
            return True
        with suppress(OSError):  # the app has put its own files in the folder
            os.rmdir(name, dir_fd=folder)
            return True
    return False


def _write(root: int, source: int, entry: ShippedEntry, seen: ShippedEntry | None, in_place: bool) -> bool:
    """Writes one entry. Returns False if something that the app has made meanwhile is in the way."""
    folders, name = split(entry.path)
    try:
        with opened_folder(root, folders) as folder:
            if entry.kind == ShippedEntry.KIND_FOLDER:
                with suppress(FileExistsError):
                    os.mkdir(name, 0o700, dir_fd=folder)
                with opened_folder(folder, [name]) as new_folder:
                    os.fchown(new_folder, entry.uid, entry.gid)
                    os.fchmod(new_folder, entry.mode)
            elif in_place:
                _check_as_seen(folder, name, seen)
                _rewrite(source, folder, name, entry)
            else:
                with temporary_name(folder, name) as temporary:
                    _create(source, entry, folder, temporary)
                    _check_as_seen(folder, name, seen)
    except (FileNotFoundError, NotADirectoryError, IsADirectoryError, FileExistsError):
        return False
    return True


def _create(source: int, entry: ShippedEntry, folder: int, name: bytes) -> None:
    if entry.kind == ShippedEntry.KIND_LINK:
        os.symlink(entry.content, name, dir_fd=folder)
        os.chown(name, entry.uid, entry.gid, dir_fd=folder, follow_symlinks=False)
    else:
        flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC
        _copy(source, entry, os.open(name, flags, 0o600, dir_fd=folder))


def _rewrite(source: int, folder: int, name: bytes, entry: ShippedEntry) -> None:
    with opened_file(folder, name) as file:
        _copy(source, entry, os.open(f"/proc/self/fd/{file.fileno()}", os.O_WRONLY | os.O_CLOEXEC))


def _copy(source: int, entry: ShippedEntry, target: int) -> None:
    """Copies a file with its attributes to `target`, and closes that descriptor."""
    parents, name = split(entry.path)
    with os.fdopen(target, "wb") as copy, opened_folder(source, parents) as folder, opened_file(folder, name) as file:
        while data := file.read(CHUNK_BYTES):
            copy.write(data)
        copy.truncate()
        os.fchown(target, entry.uid, entry.gid)
        os.fchmod(target, stat.S_IMODE(entry.mode))  # after chown, which clears setuid and setgid
        info = os.fstat(file.fileno())
        os.utime(target, ns=(info.st_atime_ns, info.st_mtime_ns))
        os.fsync(target)
