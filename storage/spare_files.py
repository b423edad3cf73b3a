"""Keeps spare files in each pool, so that a volume's small records can be written when the disk is full.

A volume can leave a full disk only if its host records that first. Space that is freed for this would go to whichever
program writes next, so a record takes over the inode and the block of a spare file instead. Functions block.
"""

from __future__ import annotations

import errno
import os
import threading
from contextlib import suppress
from pathlib import Path

from proto.process import durable
from storage.beneath import RENAME_EXCHANGE, opened_top, rename_with

FOLDER = ".spare"
FILES = 60  # a volume needs up to four to move, and its move frees space for more
FILE_BYTES = 4096
NO_SPACE = (errno.ENOSPC, errno.EDQUOT)
_lock = threading.Lock()


def restock(pool: Path) -> None:
    """Creates the missing spare files, as far as there is room."""
    folder = pool / FOLDER
    with suppress(OSError):
        folder.mkdir(mode=0o700, exist_ok=True)
        present = {path.name for path in folder.iterdir()}
        missing = [name for name in map(str, range(FILES)) if name not in present]
        for name in missing:
            new_file = folder / ".new"  # a file without its block must not count as a spare
            new_file.touch(0o600)
            new_file.write_bytes(bytes(FILE_BYTES))
            new_file.rename(folder / name)
        if missing:
            durable.sync_tree(folder)


def write_record(path: Path, data: bytes) -> None:
    """Does what `durable.write` does for a file in a volume's folder, even on a full disk. Raises OSError."""
    try:
        durable.write(path, data)
    except OSError as error:
        if error.errno not in NO_SPACE:
            raise
        with _lock:
            spare = next(path.parent.with_name(FOLDER).glob("[0-9]*"), None)
            if spare is None:
                raise
            _write_into(spare, path, data)


def _write_into(spare: Path, path: Path, data: bytes) -> None:
    with spare.open("r+b") as file:
        file.write(data)
        file.truncate()
        os.fsync(file.fileno())
    with opened_top(spare.parent.resolve()) as spares, opened_top(path.parent.resolve()) as folder:
        names = spares, os.fsencode(spare.name), folder, os.fsencode(path.name)
        # The old record becomes a spare file, so that repeated attempts use none up.
        if not (path.is_file() and path.stat().st_size and rename_with(RENAME_EXCHANGE, *names)):
            spare.replace(path)
    for changed in (path.parent, spare.parent):
        durable.sync(changed)
