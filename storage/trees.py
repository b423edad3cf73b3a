"""Walks, unpacks and describes folder trees, for volumes and the files of Compose projects.

A `ShippedEntry` describes one path: its kind, mode, owner, and content hash or link target.
"""

from __future__ import annotations

import hashlib
import itertools
import os
import stat
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from proto.formats.tar_in import Incoming, Unpacking
from proto.formats.tar_out import same_owner
from proto.shipped_pb2 import ShippedEntry
from storage.beneath import open_folder, opened_file, opened_folder, opened_top, split

CHUNK_BYTES = 128 << 10
MEASURED_FILES_MAX = 1_000_000
NeedsHash = Callable[[ShippedEntry], bool]


def is_empty(folder: Path) -> bool:
    """Returns whether a folder is empty. It reads only one name, unlike `Path.iterdir`."""
    with os.scandir(folder) as entries:
        return next(entries, None) is None


def walk(top: Path) -> Iterator[tuple[str, os.stat_result]]:
    """Yields the path and status of everything below a folder. Links are not followed. Raises OSError."""
    pending = [str(top)]
    while pending:
        with os.scandir(pending.pop()) as entries:
            for entry in entries:
                yield entry.path, entry.stat(follow_symlinks=False)
                if entry.is_dir(follow_symlinks=False):
                    pending.append(entry.path)


def has_files(top: Path) -> bool:
    """Returns whether there is anything but folders below a folder. If part of it cannot be read, there may be."""
    try:
        return any(not stat.S_ISDIR(info.st_mode) for _, info in walk(top))
    except OSError:
        return True


def size_bytes(top: Path) -> int:
    """Returns the space that a folder takes, as far as it can be read."""
    total = 0
    with suppress(OSError):
        for _, info in itertools.islice(walk(top), MEASURED_FILES_MAX):
            total += info.st_blocks * 512
    return total


def unpack_folder(
    incoming: Incoming,
    into: Path,
    name: str,
    needs_attributes: bool = True,
    first: str | None = ".",
    before_file: Callable[[int], None] | None = None,
) -> Unpacking:
    """Unpacks an archive of a folder as `name` in the folder `into`, without following symlinks in the archive.

    `first` is the name of the archive's top entry, which `name` replaces; None keeps all names. `before_file` is called
    with the size of each non-sparse file before it is written. Raises OSError or CopyRefused.
    """
    with opened_top(into) as root:
        unpacking = Unpacking(
            lambda parts: open_folder(root, [*map(os.fsencode, parts)]),
            same_owner,
            keep_special_bits=True,
            exact=True,
            needs_attributes=needs_attributes,
            before_file=before_file,
        )
        unpacking.unpack(incoming, first, name)
    return unpacking


def read_all(root: int) -> Iterator[ShippedEntry]:
    """Yields the folder itself with an empty path, then everything below it."""
    yield entry_at(root, b".", b"")
    yield from _entries_below(root, b"")


def read_at(root: int, paths: Iterable[bytes], needs_hash: NeedsHash | None = None) -> dict[bytes, ShippedEntry]:
    """Returns the entries at these paths, omitting those that are missing or whose parents are not folders."""
    entries = {}
    for path in paths:
        folders, name = split(path)
        try:
            with opened_folder(root, folders) as folder:
                entries[path] = entry_at(folder, name, path, needs_hash)
        except (FileNotFoundError, NotADirectoryError):
            continue
    return entries


def read_head(root: int, path: bytes, count: int) -> bytes:
    """Returns the first bytes of a regular file, and b"" for any other path."""
    folders, name = split(path)
    with (
        suppress(FileNotFoundError, NotADirectoryError),
        opened_folder(root, folders) as folder,
        opened_file(folder, name) as file,
    ):
        return file.read(count)
    return b""


def entry_at(folder: int, name: bytes, path: bytes, needs_hash: NeedsHash | None = None) -> ShippedEntry:
    """Describes one name in a folder. A special file gets no kind, and a file that needs no hash no content.

    Raises OSError.
    """
    info = os.stat(name, dir_fd=folder, follow_symlinks=False)
    entry = ShippedEntry(path=path, mode=stat.S_IMODE(info.st_mode), uid=info.st_uid, gid=info.st_gid)
    if stat.S_ISDIR(info.st_mode):
        entry.kind = ShippedEntry.KIND_FOLDER
    elif stat.S_ISLNK(info.st_mode):
        entry.kind = ShippedEntry.KIND_LINK
        entry.content = os.readlink(name, dir_fd=folder)
    elif stat.S_ISREG(info.st_mode):
        entry.kind = ShippedEntry.KIND_FILE
        entry.size_bytes = info.st_size
        entry.modified_unix_ns = min(max(info.st_mtime_ns, 1), 2**63 - 1)
        entry.content = _hash_file(folder, name) if needs_hash is None or needs_hash(entry) else b""
    return entry


def _entries_below(folder: int, path: bytes) -> Iterator[ShippedEntry]:
    with os.scandir(folder) as entries:
        names = sorted(os.fsencode(entry.name) for entry in entries)
    for name in names:
        entry_path = path + b"/" + name if path else name
        entry = entry_at(folder, name, entry_path)
        yield entry
        if entry.kind == ShippedEntry.KIND_FOLDER:
            with opened_folder(folder, [name]) as subfolder:
                yield from _entries_below(subfolder, entry_path)


def _hash_file(folder: int, name: bytes) -> bytes:
    with opened_file(folder, name) as file:
        return hashlib.file_digest(file, "sha256").digest()
