"""Detects whether a volume still equals its project files, in which case it can be recreated from them."""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path

from proto.process import clock
from proto.shipped_pb2 import ShippedEntry
from storage import following
from storage.beneath import opened_folder
from storage.following_plan import entries_of, same_content
from storage.trees import read_all

CHANGED_AGAIN_S = 60.0  # between checks of a changed volume, since many never change back
Signature = tuple[tuple[bytes, int, int, int], ...]


@dataclass
class _CachedRecord:
    recorded: tuple[int, int]  # inode and mtime of following.RECORD
    expected: dict[bytes, ShippedEntry]
    signature: Signature | None = None
    unchanged: bool = False
    looked_s: float = 0.0


class Unchanged:
    """Caches comparisons, so that a volume's files are reread only if their metadata have changed."""

    def __init__(self) -> None:
        self._known: dict[Path, _CachedRecord] = {}

    def look(self, data: Path, now_s: float | None = None) -> bool:
        """Returns whether the volume is known to be unchanged. Blocking."""
        now_s = clock.monotonic_s() if now_s is None else now_s
        try:
            record = data.with_name(following.RECORD).stat()
        except OSError:  # it has no project files, or is gone
            self._known.pop(data, None)
            return False
        recorded = record.st_ino, record.st_mtime_ns
        known = self._known.get(data)
        if known is None or known.recorded != recorded:
            known = self._known[data] = _CachedRecord(recorded, entries_of(following.begun_with(data)))
        elif not known.unchanged and now_s < known.looked_s + CHANGED_AGAIN_S:
            return False
        known.looked_s = now_s
        try:
            known.unchanged = self._compare(data, known)
        except OSError:  # it is being modified
            known.unchanged = False
            known.signature = None
        return known.unchanged

    def _compare(self, data: Path, known: _CachedRecord) -> bool:
        root = os.open(data, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC)
        try:
            before = known.signature
            known.signature = _signature(root, known.expected)
            if known.signature is None or known.signature == before:
                return known.signature is not None and known.unchanged
            found = {entry.path: entry for entry in read_all(root) if entry.path}
            expected = known.expected
            return found.keys() == expected.keys() and all(same_content(found[path], expected[path]) for path in found)
        finally:
            os.close(root)


def _signature(root: int, expected: dict[bytes, ShippedEntry]) -> Signature | None:
    """Returns every entry's path, inode, ctime and size, or None if the paths differ from `expected`."""
    found: list[tuple[bytes, int, int, int]] = []
    waiting = [b""]
    while waiting:
        path = waiting.pop()
        with opened_folder(root, path.split(b"/") if path else []) as folder, os.scandir(folder) as entries:
            for entry in entries:
                here = (path + b"/" if path else b"") + os.fsencode(entry.name)
                if here not in expected:
                    return None
                info = entry.stat(follow_symlinks=False)
                found.append((here, info.st_ino, info.st_ctime_ns, info.st_size))
                if entry.is_dir(follow_symlinks=False):
                    waiting.append(here)
    return tuple(sorted(found)) if len(found) == len(expected) else None
