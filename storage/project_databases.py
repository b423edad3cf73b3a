"""Finds the databases in a volume that a deploy is about to change. Blocks, and raises OSError."""

from __future__ import annotations

from functools import partial

from proto.formats.databases import HEAD_BYTES, Databases
from proto.shipped_pb2 import ShippedEntry
from storage.project_sync_plan import Entries, same_content
from storage.project_writes import may_equal
from storage.trees import read_at, read_head


class VolumeDatabases:
    """Implements `KnownDatabases` (project_rules.py). `old` is what deploys have sent, `new` what this one does."""

    def __init__(self, root: int, old: Entries, new: Entries) -> None:
        self._root = root
        self._old = old
        self._new = new
        self._found = Databases(partial(read_head, root, count=HEAD_BYTES))

    def has(self, path: bytes) -> bool:
        return bool(self._marker_of(path) or self._found.files_of(path))

    def is_in_use(self, path: bytes) -> bool:
        if self._marker_of(path):
            return True  # a server writes to its folder as soon as it starts
        old = self._old
        files = read_at(self._root, self._found.files_of(path), lambda file: may_equal(file, [old.get(file.path)]))
        return any(name not in old or not same_content(old[name], file) for name, file in files.items())

    def is_sent(self, path: bytes) -> bool:
        return (self._marker_of(path) or next(iter(self._found.files_of(path)), None)) in self._new

    def _marker_of(self, path: bytes) -> bytes:
        is_folder = any(path in side and side[path].kind == ShippedEntry.KIND_FOLDER for side in (self._old, self._new))
        return self._found.marker_of(path if is_folder else path.rpartition(b"/")[0])
