"""Finds the data folders of database servers in a volume that is backed up with a database dump. All functions block.

A copy of such a folder that is made while the server runs is of no use, and a server that finds one does not initialise
the volume. Only PostgreSQL keeps settings there that its dump lacks (postgres_settings.py). `top` is the volume's root
folder.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import re
from collections import deque
from collections.abc import Iterable, Iterator
from pathlib import Path, PurePosixPath

from spec.volumes.backups import literal_pattern
from storage.beneath import opened_folder, opened_top

DEPTH_MAX = 4  # search limit
FOLDERS_MAX = 1000  # search limit
ENTRIES_MAX = 10_000  # search limit per folder
TABLESPACES_MAX = 100  # the files of any further tablespaces are backed up beside the dump
_POSTGRES = "PG_VERSION"
_MARKERS = {_POSTGRES: ("postgres",), "ibdata1": ("mariadb", "mysql"), "WiredTiger": ("mongodb",)}  # with their recipes
_POSTGRES_DATA = ("base", "global", "log", "postmaster.pid", "postmaster.opts", "current_logfiles", "standby.signal")
_TABLESPACE = re.compile(r"PG_[\d.]+_\d{9}")  # the server's version, and the date of its catalog


def _entries(folder: Path) -> list[os.DirEntry[str]]:
    with contextlib.suppress(OSError), os.scandir(folder) as entries:
        return [*itertools.islice(entries, ENTRIES_MAX)]
    return []


def _server_folders(top: Path) -> Iterator[tuple[PurePosixPath, str]]:
    """Yields each server folder relative to `top`, with the marker file that identifies it."""
    queue = deque([PurePosixPath()])
    for _ in range(FOLDERS_MAX):
        if not queue:
            return
        folder = queue.popleft()
        if marker := next((name for name in _MARKERS if os.path.lexists(top / folder / name)), ""):
            yield folder, marker
        elif len(folder.parts) < DEPTH_MAX and len(queue) < FOLDERS_MAX:
            subfolders = (entry.name for entry in _entries(top / folder) if entry.is_dir(follow_symlinks=False))
            queue.extend(folder / name for name in sorted(subfolders))


def server_patterns(top: Path, recipe: str = "") -> list[str]:
    """Returns the patterns of the files that a dump replaces.

    `recipe` names a built-in dump command, such as "postgres", which dumps only that kind of server. No dump covers a
    PostgreSQL folder without a running server, such as one from before an upgrade.
    """
    patterns = []
    for folder, marker in _server_folders(top):
        is_stopped = marker == _POSTGRES and not os.path.lexists(top / folder / "postmaster.pid")
        if is_stopped or recipe not in ("", *_MARKERS[marker]):
            continue
        names = ["" if folder.parts else "*"]
        if marker == _POSTGRES:
            entries = (entry for entry in _entries(top / folder) if not entry.is_file(follow_symlinks=False))
            names = [
                *_POSTGRES_DATA,
                *(literal_pattern(entry.name) for entry in entries if entry.name.startswith("pg_")),
            ]
            patterns += [literal_pattern(str(path)) for path in _tablespaces(top, folder)]
        patterns += [str(PurePosixPath(*map(literal_pattern, folder.parts), name)) for name in names]
    return patterns


def fitting_recipes(top: Path) -> list[str]:
    """Returns the recipes that may fit the servers' folders in the volume."""
    return sorted({recipe for _, marker in _server_folders(top) for recipe in _MARKERS[marker]})


def _tablespaces(top: Path, server: PurePosixPath) -> Iterator[PurePosixPath]:
    """Yields a server's tablespace folders.

    Their symlinks hold paths in the container, which mounts the server's folder or one of its parents.
    """
    for link in filter(os.DirEntry.is_symlink, _entries(top / server / "pg_tblspc")[:TABLESPACES_MAX]):
        parts = Path(link.path).readlink().parts[1:][-DEPTH_MAX:]
        for start, ancestor in itertools.product(range(len(parts) + 1), [server, *server.parents]):
            folder = ancestor.joinpath(*parts[start:])
            if names := [entry.name for entry in _entries(top / folder) if _TABLESPACE.fullmatch(entry.name)]:
                yield folder / max(names, key=lambda name: name.rpartition("_")[2])
                break


def postgres_folders(top: Path) -> list[PurePosixPath]:
    """Returns PostgreSQL's folders, relative to `top`."""
    return [folder for folder, marker in _server_folders(top) if marker == _POSTGRES]


def make_subpaths(top: Path, subpaths: Iterable[str]) -> None:
    """Creates the subpaths that the restored files lack, since a task may mount only its server's folder."""
    with opened_top(top) as root:
        for parts in ([*map(os.fsencode, PurePosixPath(subpath).parts)] for subpath in subpaths):
            for count, name in enumerate(parts):
                with (
                    contextlib.suppress(FileExistsError, NotADirectoryError),
                    opened_folder(root, parts[:count]) as parent,
                ):
                    os.mkdir(name, 0o755, dir_fd=parent)
