"""Keeps the unpacked project files that tasks mount, in FOLDER/<digest>/<user>-<group>/files.

Project files are those that a deploy packs into a tar layer from the folder of the Compose project. Files that belonged
to the deploying user are given to the container's user, so there is one copy per container user.
"""

from __future__ import annotations

import errno
import os
import re
import secrets
import shutil
from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from proto.formats.shipped_files import OWNER_ID, TOP
from proto.formats.tar_in import Unpacking
from proto.process import durable
from proto.process.umask import usual_umask
from proto.rules.copy_rules import CopyRefused
from proto.shipped_pb2 import ShippedEntry
from storage.beneath import open_folder
from storage.errors import InvalidMount, NoSpace, NotFound
from storage.mount_sources import checked_folder
from storage.trees import read_all

_DIGEST = re.compile(r"sha256:([0-9a-f]{64})")
_TEMPORARY_PREFIX = ".new-"
CHANGED_SHOWN_MAX = 5


@dataclass(frozen=True)
class Owner:
    """Identifies the user that a container runs as."""

    uid: int
    gid: int


class ProjectFiles:
    """Unpacks and removes project files. All methods block and are safe to repeat."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    def path(self, digest: str, owner: Owner) -> Path:
        """Returns the folder that was packed, or the one that holds the single file. Raises InvalidMount."""
        match = _DIGEST.fullmatch(digest)
        if match is None:
            raise InvalidMount(f"{digest!r} is no digest of files")
        return self._folder / match[1] / f"{owner.uid}-{owner.gid}" / TOP

    def unpack(self, digest: str, owner: Owner, layer: IO[bytes], unix_ms: int) -> Path:
        """Unpacks a layer, giving its files the time `unix_ms`. Raises NoSpace, InvalidMount or OSError."""
        path = self.path(digest, owner)
        if path.is_dir():
            return path
        owner_folder = path.parent
        temporary = owner_folder.with_name(f"{_TEMPORARY_PREFIX}{secrets.token_hex(8)}")
        durable.make_folder(self._folder, 0o700)
        durable.make_folder(temporary, 0o700)
        try:
            _unpack(layer, temporary, owner)
            checked_folder(temporary / TOP)
            _set_times(temporary / TOP, unix_ms)
            if not owner_folder.exists():
                durable.replace(temporary, owner_folder)
        except (CopyRefused, InvalidMount, NotFound) as error:
            raise InvalidMount(f"the files {digest} cannot be unpacked: {error}") from error
        except OSError as error:
            if error.errno in (errno.ENOSPC, errno.EDQUOT):
                raise NoSpace(f"the disk below {self._folder} is full") from None
            raise
        finally:
            shutil.rmtree(temporary, ignore_errors=True)
        return path

    def keep_only(self, digests: Collection[str]) -> None:
        """Removes the files of all digests except these, which tasks on this host still mount."""
        names_in_use = {digest.removeprefix("sha256:") for digest in digests}
        if not self._folder.is_dir():
            return
        for entry in self._folder.iterdir():
            if entry.name not in names_in_use:
                renamed = entry.with_name(f"{_TEMPORARY_PREFIX}{secrets.token_hex(8)}")
                with suppress(OSError):  # a half-removed folder must not be mistaken for a complete one
                    durable.rename(entry, renamed)
                shutil.rmtree(renamed if renamed.exists() else entry, ignore_errors=True)


def changed_names(files: Path, copy: Path) -> list[str]:
    """Returns the sorted paths at which a task's copy differs from the original files."""
    old, new = (_contents(folder) for folder in (files, copy))
    return sorted(os.fsdecode(path) for path in old.keys() | new.keys() if old.get(path) != new.get(path))


def _contents(folder: Path) -> dict[bytes, tuple[ShippedEntry.Kind.ValueType, bytes]]:
    root = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        return {entry.path: (entry.kind, entry.content) for entry in read_all(root)}
    finally:
        os.close(root)


@usual_umask()
def _unpack(layer: IO[bytes], folder: Path, owner: Owner) -> None:
    root = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)

    def open_subfolder(parts: Sequence[str]) -> int:
        return open_folder(root, [os.fsencode(part) for part in parts])

    def owner_of(uid: int, gid: int) -> tuple[int, int]:
        return owner.uid if uid == OWNER_ID else uid, owner.gid if gid == OWNER_ID else gid

    try:
        Unpacking(open_subfolder, owner_of, keep_special_bits=True).unpack(layer, None, "")
    finally:
        os.close(root)


def _set_times(top: Path, unix_ms: int) -> None:
    """Sets the timestamps of a tree, children before their parents."""
    times = (unix_ms * 1_000_000, unix_ms * 1_000_000)
    for parent, folders, files in os.walk(top, topdown=False):
        for name in (*files, *folders):
            os.utime(Path(parent, name), ns=times, follow_symlinks=False)
    os.utime(top, ns=times)
