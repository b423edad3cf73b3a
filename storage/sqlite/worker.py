"""The confined process that copies databases and applies their logs. Its input and output are JSON (process.py)."""

from __future__ import annotations

import errno
import json
import os
import sqlite3
import sys
import time
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

from storage.beneath import opened_folder, opened_top, split
from storage.sqlite import confinement
from storage.sqlite.capture import Changed, capture
from storage.sqlite.files import LOGS, WAL

COPY = "copy"
RECOVER = "recover"
DATABASE = "database"  # the name of the file to recover, beside its logs
GONE = "it was removed"
QUIET_WAIT_S_MAX = 60.0  # for one database
QUIET_WAITS_S_MAX = 300.0  # for all together; each later one still gets its first tries
_VOLUME = "volume"


def main(action: str, folder: str, source: str) -> None:
    json.dump(work(action, Path(folder), Path(source), json.load(sys.stdin), confinement.has_privileges()), sys.stdout)


def work(action: str, folder: Path, source: Path, request: list[Any], confines: bool) -> list[str]:
    """Works in `folder`, and returns the problem of each database, or "".

    For COPY, `request` lists pairs of a folder's descriptor and a relative path. Without a descriptor, the path is
    below the folder `source`. Each copy is named by its index.

    For RECOVER, it has the device and inode of the database file `source`, which gets the logs in `folder`.
    """
    if action == RECOVER:
        return [_recover(folder, source, request, confines)]
    if confines:
        (folder / _VOLUME).mkdir()
        confinement.confine(folder, source, _VOLUME, read_only=True)
        folder, source = Path("/"), Path("/", _VOLUME)
    problems = _capture_all(folder, source, request)
    if confines:
        for descriptor in {descriptor for descriptor, _ in request if descriptor}:
            os.close(descriptor)
        confinement.drop_capabilities()
    return [problem or _apply_logs(folder / str(index)) for index, problem in enumerate(problems)]


def _recover(folder: Path, source: Path, identity: list[int], confines: bool) -> str:
    if confines:
        (folder / DATABASE).touch()
        confinement.confine(folder, source, DATABASE, read_only=False)
        folder = Path("/")
    else:
        (folder / DATABASE).hardlink_to(source)
    info = (folder / DATABASE).lstat()
    # A task may have put a symlink in its path since the daemon looked.
    return _apply_logs(folder / DATABASE) if [info.st_dev, info.st_ino] == identity else GONE


def _capture_all(folder: Path, top: Path, databases: list[tuple[int | None, str]]) -> list[str]:
    problems = []
    last_deadline_s = time.monotonic() + QUIET_WAITS_S_MAX
    with opened_top(top) as volume:
        for index, (descriptor, path) in enumerate(databases):
            deadline_s = min(time.monotonic() + QUIET_WAIT_S_MAX, last_deadline_s)
            problems.append(problem := _capture(descriptor or volume, path, folder / str(index), deadline_s))
            for suffix in ("", *LOGS) if problem else ():  # leaves the room to the next one
                with suppress(OSError):
                    os.truncate(folder / f"{index}{suffix}", 0)
    return problems


def _capture(top: int, path: str, target: Path, deadline_s: float) -> str:
    parents, name = split(os.fsencode(path))
    try:
        with opened_folder(top, parents) as folder:
            capture(folder, os.fsdecode(name), target, deadline_s)
    except Changed:
        return "its app never stops writing to it, and lets no reader in"
    except (FileNotFoundError, NotADirectoryError):
        return GONE
    except OSError as error:
        return "its host has no room for a copy" if error.errno in (errno.ENOSPC, errno.EDQUOT) else str(error.strerror)
    return ""


def _apply_logs(database: Path) -> str:
    """Lets SQLite undo an unfinished transaction, and move the write-ahead log into the database.

    Reads no schema, which may need a newer SQLite or the app's extensions.
    """
    try:
        with closing(sqlite3.connect(database, isolation_level=None)) as connection:
            connection.execute("PRAGMA locking_mode = EXCLUSIVE")
            connection.execute("PRAGMA schema_version").fetchall()
    except sqlite3.Error as error:
        return f"SQLite cannot open it: {error}"
    with suppress(FileNotFoundError):
        if Path(f"{database}{WAL}").stat().st_size:  # SQLite deletes it once the database has all of it
            return "its write-ahead log cannot be applied; is the disk full?"
    return ""
