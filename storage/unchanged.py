"""Detects whether a volume still equals its project files, in which case it can be recreated from them.

Project files are those that a deploy uploads ("ships") from the folder of the Compose project. A record beside the
volume's data lists them.
"""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path

from proto.process import clock
from proto.shipped_pb2 import ShippedEntry
from storage import project_record
from storage.beneath import opened_folder
from storage.project_sync_plan import entries_of, same_content
from storage.trees import read_all

CHANGED_AGAIN_S = 60.0  # between checks of a changed volume, since many never change back
Signature = tuple[tuple[bytes, int, int, int], ...]  # the path, inode, ctime and size of each entry


@dataclass
class _CachedRecord:
    record_version: tuple[int, int]  # inode and mtime of project_record.RECORD
    expected: dict[bytes, ShippedEntry]
    is_complete: bool  # the files of the last deploy are all that deploys have put there
    signature: Signature | None = None
    unchanged: bool = False
    checked_s: float = 0.0


class Unchanged:
    """Caches comparisons, so that a volume's files are reread only if their metadata have changed."""

    def __init__(self) -> None:
        self._cache: dict[Path, _CachedRecord] = {}

    def is_unchanged(self, data: Path, now_s: float | None = None) -> bool:
        """Returns whether the volume is known to be unchanged. Blocking."""
        now_s = clock.monotonic_s() if now_s is None else now_s
        try:
            record = data.with_name(project_record.RECORD).stat()
        except OSError:  # it has no project files, or is gone
            self._cache.pop(data, None)
            return False
        record_version = record.st_ino, record.st_mtime_ns
        cached = self._cache.get(data)
        if cached is None or cached.record_version != record_version:
            stored = project_record.read(data)
            is_complete = bool(stored.digest) and not (stored.differs or stored.imported or stored.incoming)
            cached = self._cache[data] = _CachedRecord(
                record_version, entries_of(stored) if is_complete else {}, is_complete
            )
        elif not cached.unchanged and now_s < cached.checked_s + CHANGED_AGAIN_S:
            return False
        cached.checked_s = now_s
        try:
            cached.unchanged = cached.is_complete and self._compare(data, cached)
        except OSError:  # it is being modified
            cached.unchanged = False
            cached.signature = None
        return cached.unchanged

    def _compare(self, data: Path, cached: _CachedRecord) -> bool:
        root = os.open(data, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC)
        try:
            last_signature = cached.signature
            cached.signature = _signature(root, cached.expected)
            if cached.signature is None or cached.signature == last_signature:
                return cached.signature is not None and cached.unchanged
            actual = {entry.path: entry for entry in read_all(root) if entry.path}
            expected = cached.expected
            same_paths = actual.keys() == expected.keys()
            return same_paths and all(same_content(actual[path], expected[path]) for path in actual)
        finally:
            os.close(root)


def _signature(root: int, expected: dict[bytes, ShippedEntry]) -> Signature | None:
    """Returns every entry's path, inode, ctime and size, or None if the paths differ from `expected`."""
    states: list[tuple[bytes, int, int, int]] = []
    pending = [b""]
    while pending:
        path = pending.pop()
        with opened_folder(root, path.split(b"/") if path else []) as folder, os.scandir(folder) as entries:
            for entry in entries:
                entry_path = (path + b"/" if path else b"") + os.fsencode(entry.name)
                if entry_path not in expected:
                    return None
                info = entry.stat(follow_symlinks=False)
                states.append((entry_path, info.st_ino, info.st_ctime_ns, info.st_size))
                if entry.is_dir(follow_symlinks=False):
                    pending.append(entry_path)
    return tuple(sorted(states)) if len(states) == len(expected) else None
