"""Walks a folder that a task controls, without following symlinks, even one that replaces a folder during the walk."""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Generator
from pathlib import Path

DEPTH_MAX = 128  # of nested folders; each level keeps two descriptors open
_FOLDER_FLAGS = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC


def walk(top: Path | int) -> Generator[tuple[str, os.stat_result], None, None]:
    """Yields the path, such as "/a/b", and the status of every entry below a folder or its descriptor.

    Skips entries that vanish during the walk, and does not enter other file systems. Blocks.
    """
    levels: list[tuple[int, os._ScandirIterator[str], str]] = []

    def enter(name: str | Path, parent: int | None, path: str) -> None:
        with contextlib.suppress(OSError), contextlib.ExitStack() as undo:
            descriptor = os.open(name, _FOLDER_FLAGS, dir_fd=parent)
            undo.callback(os.close, descriptor)
            levels.append((descriptor, os.scandir(descriptor), path))
            undo.pop_all()

    def leave() -> None:
        descriptor, entries, _ = levels.pop()
        entries.close()
        os.close(descriptor)

    try:
        if isinstance(top, int):
            enter(".", top, "")
        else:
            enter(top, None, "")
        device = os.fstat(levels[0][0]).st_dev if levels else 0
        while levels:
            descriptor, entries, folder = levels[-1]
            try:
                entry = next(entries)
            except (StopIteration, OSError):
                leave()
                continue
            try:
                status = entry.stat(follow_symlinks=False)
            except OSError:
                continue
            yield (path := f"{folder}/{entry.name}"), status
            if stat.S_ISDIR(status.st_mode) and status.st_dev == device and len(levels) < DEPTH_MAX:
                enter(entry.name, descriptor, path)
    finally:
        while levels:
            leave()
