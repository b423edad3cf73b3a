"""Moves data to the trash by renaming them. All functions block, and raise OSError.

An entry is a folder with the data and a *note*, a file that describes them. In a pool (a folder in which a host keeps
volumes) the entry is POOL/ID, which the cluster stores as a volume once the host has reported the note. Within a disk
image or a CSI volume it is an *inner* entry, .trash/NAME beside the volume's data. `top` is the folder that contains a
volume's `data` folder.
"""

from __future__ import annotations

import errno
import json
import os
import stat
from collections.abc import Callable
from pathlib import Path

from google.protobuf.message import DecodeError

from proto.process import durable
from proto.storage_pb2 import FoundVolume, Trashed
from storage import erase
from storage.beneath import RENAME_EXCHANGE, opened_top, rename_with
from storage.errors import NotFound
from storage.mount_sources import checked_folder
from storage.trees import size_bytes

NOTE = "trash.pb"
INNER = ".trash"
DESCRIPTION = "volume.json"  # marks the folder of a volume in a pool
NOTE_BYTES_MAX = 1 << 18
_NEXT_NOTE = "trash.next.pb"
_LEGACY_PREFIX = ".data.replaced-"  # followed by a time; used by older versions of Fairway (feature level below 13)


def read_note(folder: Path, name: str = NOTE) -> FoundVolume | None:
    try:
        with os.fdopen(os.open(folder / name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb") as file:
            return FoundVolume.FromString(file.read(NOTE_BYTES_MAX))
    except (FileNotFoundError, NotADirectoryError, DecodeError):
        return None


def write_note(folder: Path, note: FoundVolume, name: str = NOTE) -> None:
    durable.write(folder / name, note.SerializeToString())


def pool_note(folder: Path) -> FoundVolume | None:
    """Returns the note of a folder in a pool.

    The note is valid only once the folder has been renamed to the note's id.
    """
    note = read_note(folder)
    return note if note is not None and note.id == folder.name else None


def put_beside(folder: Path, note: FoundVolume) -> None:
    """Turns a folder beside a volume's data into a trash entry. Its `data` subfolder holds the old data."""
    top = folder.parent
    if not note.id.isalnum():
        raise OSError(errno.EINVAL, f"the note in {folder} is damaged")
    note.trash.new_inode = 0
    if (top / DESCRIPTION).exists():
        durable.write(folder / DESCRIPTION, json.dumps({"id": note.id, "app": note.app, "name": note.name}).encode())
        folder.chmod(stat.S_IMODE(top.stat().st_mode))
        destination = top.parent
    else:
        note.trash.size_bytes = size_bytes(folder / "data")
        durable.make_folder(top / INNER, 0o700)
        destination = checked_folder(top / INNER).path
    write_note(folder, note)
    durable.rename(folder, destination / note.id)


def inner(top: Path) -> dict[str, tuple[Path, Trashed]]:
    """Returns the folder and record of each entry within a volume, by id."""
    if not os.path.lexists(top / INNER):
        return {}
    entries = {}
    for folder in sorted(checked_folder(top / INNER).path.iterdir()):
        if folder.name.startswith(erase.REMOVING):
            erase.scratch(folder)
        elif not folder.is_symlink() and (note := _current_note(folder)) is not None:
            entries[note.trash.id] = folder, note.trash
    return entries


def has_entry(top: Path, entry_id: str) -> bool:
    """Returns whether `put_beside` has made an entry with this id. In a pool, only new entries still have a note."""
    if (top / DESCRIPTION).exists():
        return any(note.trash.id == entry_id for note in filter(None, map(pool_note, top.parent.iterdir())))
    return entry_id in inner(top)


def inner_data(top: Path, entry_id: str) -> Path:
    if (entry := inner(top).get(entry_id)) is None:
        raise NotFound(f"it no longer has the entry {entry_id} of the trash")
    return checked_folder(entry[0] / "data").path


def delete_inner(top: Path, entry_id: str) -> None:
    if (entry := inner(top).get(entry_id)) is not None:
        erase.remove_discarded(entry[0])


def swap(data: Path, entry_id: str, note: FoundVolume) -> None:
    """Exchanges a volume's data with one of its inner entries, which then has this note.

    A repeated call does nothing.
    """
    if note.trash.id in inner(data.parent):
        return
    entry_data = inner_data(data.parent, entry_id)
    folder = entry_data.parent
    write_note(folder, _current_note(folder) or FoundVolume())
    note.trash.new_inode = entry_data.stat().st_ino
    note.trash.size_bytes = size_bytes(data)
    write_note(folder, note, _NEXT_NOTE)
    with opened_top(folder) as entry, opened_top(data.parent.resolve()) as top:
        if not rename_with(RENAME_EXCHANGE, entry, b"data", top, b"data"):
            raise OSError(errno.ENOTSUP, "its file system cannot exchange two folders")
    durable.sync(data.parent)
    durable.rename(folder / _NEXT_NOTE, folder / NOTE)


def _current_note(folder: Path) -> FoundVolume | None:
    """Returns the note that matches the folder's data, even if a swap was interrupted."""
    next_note = read_note(folder, _NEXT_NOTE)
    if next_note is not None and (folder / "data").lstat().st_ino != next_note.trash.new_inode:
        return next_note
    return read_note(folder)


def take_in_old_folders(top: Path, new_note: Callable[[], FoundVolume]) -> bool:
    """Moves the data that an older version's restore left behind to the trash. Returns whether there were any."""
    times = {path.name.removeprefix(_LEGACY_PREFIX).partition(".")[0] for path in top.glob(f"{_LEGACY_PREFIX}*")}
    for unix_ms in sorted(filter(str.isdecimal, times)):
        old = top / f"{_LEGACY_PREFIX}{unix_ms}"
        durable.make_folder(folder := top / f"{old.name}.entry", 0o700)
        if old.exists():
            durable.rename(old, checked_folder(folder).path / "data")
        note = new_note()
        note.trash.since_unix_ms = int(unix_ms)
        put_beside(folder, note)
    return bool(times)
