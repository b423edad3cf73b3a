"""Keeps each database with its own sidecars when single paths are restored. Functions block and raise OSError.

`new` and `old` are descriptors of a folder in the restored files, and of the same one in the volume.
"""

from __future__ import annotations

import os
import secrets
from contextlib import suppress
from pathlib import Path

from storage.beneath import opened_folder, opened_top, split
from storage.sqlite.files import SIDECARS, databases, is_database, status_of


def is_database_at(top: Path, relative: str) -> bool:
    parents, name = split(os.fsencode(relative))
    with suppress(OSError), opened_top(top) as root, opened_folder(root, parents) as folder:
        return is_database(folder, os.fsdecode(name))
    return False


def has_databases(top: Path, relative: str) -> bool:
    """Returns whether the path is a database, or a folder with one."""

    def is_within(path: str) -> bool:
        return f"{path}/".startswith(f"{relative}/")

    return any(databases(top, is_within, lambda path: is_within(path) or relative.startswith(f"{path}/")))


def is_sidecar(folder: int, name: bytes) -> bool:
    text = os.fsdecode(name)
    return any(text.endswith(suffix) and is_database(folder, text.removesuffix(suffix)) for suffix in SIDECARS)


def exchange_sidecars(new: int, old: int, name: bytes) -> None:
    """Lets the sidecars follow a database that has been exchanged between the two folders."""
    for sidecar in _sidecars(name, new, old):
        spare = f".fairway-{secrets.token_hex(8)}"
        _move(new, sidecar, new, spare)
        _move(old, sidecar, new, sidecar)
        _move(new, spare, old, sidecar)


def bring_sidecars(new: int, old: int, name: bytes) -> None:
    """Prepares for a database that `old` lacks. Sidecars that a deleted one has left there get other names."""
    mark = secrets.token_hex(4)
    for sidecar in _sidecars(name, new):
        _move(old, sidecar, old, f"{sidecar}.old-{mark}")
        _move(new, sidecar, old, sidecar)


def _sidecars(name: bytes, *folders: int) -> list[str]:
    text = os.fsdecode(name)
    return [text + suffix for suffix in SIDECARS] if any(is_database(folder, text) for folder in folders) else []


def _move(source: int, name: str, target: int, new_name: str) -> None:
    if status_of(source, name) is not None:
        os.rename(name, new_name, src_dir_fd=source, dst_dir_fd=target)
