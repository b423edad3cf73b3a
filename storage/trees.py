"""The entries of a folder, as `ShippedTree` has them: kinds, modes, owners, and hashes of what is in files."""

from __future__ import annotations

import fcntl
import hashlib
import os
import shutil
import stat
import struct
import subprocess
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from proto.formats.tar_in import Incoming, Unpacking
from proto.formats.tar_out import as_it_is
from proto.shipped_pb2 import ShippedEntry
from storage.beneath import open_folder, opened_folder, opened_top, split

CHUNK_BYTES = 128 << 10
_GET_FLAGS, _SET_FLAGS, _IMMUTABLE_OR_APPEND = 0x80086601, 0x40086602, 0x30  # <linux/fs.h>
_SET_SUBVOLUME_FLAGS = 0x4008941A  # <linux/btrfs.h>


def is_empty(folder: Path) -> bool:
    """Stops at the first name; `Path.iterdir` would read them all."""
    with os.scandir(folder) as entries:
        return next(entries, None) is None


def remove_tree(path: Path) -> None:
    """Removes what it can of a folder, or whatever else is there. Links are not followed."""
    with suppress(OSError):
        path.unlink()
    with suppress(RecursionError):
        shutil.rmtree(path, ignore_errors=True)
    if path.is_dir() and not path.is_symlink():  # tasks can make files that resist, and folders of any depth
        with suppress(OSError, RecursionError):
            for _, _, names, folder in os.fwalk(path):
                _unprotect(folder, names)
        subprocess.run(["rm", "-rf", "--", path], check=False, stderr=subprocess.DEVNULL)


def _unprotect(folder: int, names: Iterable[str]) -> None:
    """Makes a read-only btrfs subvolume writable, and clears the flags of chattr(1) that forbid a removal."""
    with suppress(OSError):
        fcntl.ioctl(folder, _SET_SUBVOLUME_FLAGS, bytes(8))
    for name in (".", *names):
        with suppress(OSError):
            if stat.S_IFMT(os.stat(name, dir_fd=folder, follow_symlinks=False).st_mode) in (stat.S_IFDIR, stat.S_IFREG):
                file = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC, dir_fd=folder)
                try:
                    (flags,) = struct.unpack("I", fcntl.ioctl(file, _GET_FLAGS, bytes(4)))
                    fcntl.ioctl(file, _SET_FLAGS, struct.pack("I", flags & ~_IMMUTABLE_OR_APPEND))
                finally:
                    os.close(file)


def unpack_folder(
    incoming: Incoming, into: Path, name: str, needs_attributes: bool = True, first: str | None = "."
) -> Unpacking:
    """Makes `name` in the folder `into` from an archive of a folder. Links in the archive are not followed. `first` is
    as for `Unpacking.unpack`. Raises OSError, CopyRefused."""
    with opened_top(into) as root:
        unpacking = Unpacking(
            lambda parts: open_folder(root, [*map(os.fsencode, parts)]),
            as_it_is,
            keep_special_bits=True,
            exact=True,
            needs_attributes=needs_attributes,
        )
        unpacking.unpack(incoming, first, name)
    return unpacking


def read_all(root: int) -> Iterator[ShippedEntry]:
    """Everything below a folder, and first the folder itself, which has no path."""
    yield entry_at(root, b".", b"")
    yield from _below(root, b"")


def read_at(root: int, paths: Iterable[bytes]) -> dict[bytes, ShippedEntry]:
    """What there is at these paths; those where nothing is, or whose folders are none, are left out."""
    found = {}
    for path in paths:
        folders, name = split(path)
        try:
            with opened_folder(root, folders) as folder:
                found[path] = entry_at(folder, name, path)
        except (FileNotFoundError, NotADirectoryError):
            continue
    return found


def entry_at(folder: int, name: bytes, path: bytes) -> ShippedEntry:
    """Of one name in a folder. What is neither file, folder nor link is of no kind. Raises OSError."""
    info = os.stat(name, dir_fd=folder, follow_symlinks=False)
    entry = ShippedEntry(path=path, mode=stat.S_IMODE(info.st_mode), uid=info.st_uid, gid=info.st_gid)
    if stat.S_ISDIR(info.st_mode):
        entry.kind = ShippedEntry.KIND_FOLDER
    elif stat.S_ISLNK(info.st_mode):
        entry.kind, entry.content = ShippedEntry.KIND_LINK, os.readlink(name, dir_fd=folder)
    elif stat.S_ISREG(info.st_mode):
        entry.kind, entry.content = ShippedEntry.KIND_FILE, _hashed(folder, name)
    return entry


def _below(folder: int, path: bytes) -> Iterator[ShippedEntry]:
    with os.scandir(folder) as entries:
        names = sorted(os.fsencode(entry.name) for entry in entries)
    for name in names:
        here = path + b"/" + name if path else name
        entry = entry_at(folder, name, here)
        yield entry
        if entry.kind == ShippedEntry.KIND_FOLDER:
            with opened_folder(folder, [name]) as below:
                yield from _below(below, here)


def _hashed(folder: int, name: bytes) -> bytes:
    opened = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC, dir_fd=folder)
    hashed = hashlib.sha256()
    with os.fdopen(opened, "rb", buffering=0) as file:
        while data := file.read(CHUNK_BYTES):
            hashed.update(data)
    return hashed.digest()
