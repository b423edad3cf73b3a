"""Merges the files of a database dump into a volume's other restored files, before any task uses them. Blocking.

The dump is a tar archive of the folder `files`, followed by the empty file `end` (spec/volumes/backup_recipes.py).
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from fnmatch import fnmatchcase
from pathlib import Path, PurePosixPath

from proto.process.umask import usual_umask
from proto.rules.copy_rules import CopyRefused
from storage import erase
from storage.errors import StorageFailure
from storage.mount_sources import checked_source
from storage.server_folders import make_subpaths
from storage.trees import unpack_folder

_UNPACKED = "dump-files"


@usual_umask()
def put_files(dump: Path, top: Path, subpath: str, names: Sequence[str]) -> None:
    """Moves the entries that match the patterns `names` from `dump` to `subpath` below `top`, and deletes `dump`.

    `top` is the root folder of the restored files. Does not follow symlinks. Raises StorageFailure or OSError.
    """
    unpacked = dump.with_name(_UNPACKED)
    unpacked.mkdir(mode=0o700)
    try:
        with dump.open("rb") as archive:
            unpack_folder(archive, unpacked, "", first=None)
    except CopyRefused as error:
        raise StorageFailure(f"the dump cannot be unpacked: {error}") from error
    erase.scratch(dump)
    if not os.path.lexists(unpacked / "end"):
        raise StorageFailure("the dump cannot be unpacked: it is cut short")
    make_subpaths(top, [subpath])
    pending = [
        (
            checked_source(unpacked, "files").path,
            checked_source(top.parent, top.name, *PurePosixPath(subpath).parts).path,
        )
    ]
    while pending:
        source, target = pending.pop()
        for entry in sorted(source.iterdir()):
            if any(fnmatchcase(entry.name, name) for name in names) or not os.path.lexists(target / entry.name):
                erase.scratch(target / entry.name)
                entry.rename(target / entry.name)
            else:
                pending.append((checked_source(source, entry.name).path, checked_source(target, entry.name).path))
    erase.scratch(unpacked)
