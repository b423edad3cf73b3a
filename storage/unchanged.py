"""Whether a volume still is what it began with: then it can be made again from the files of its project."""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path

from proto.process import clock
from proto.shipped_pb2 import ShippedEntry
from storage import following
from storage.beneath import opened_folder
from storage.following_plan import entries_of, same
from storage.trees import read_all

CHANGED_AGAIN_S = 60.0  # before one that has changed is looked at again: many change for good
Signature = tuple[tuple[bytes, int, int, int], ...]


@dataclass
class _Known:
    recorded: tuple[int, int]  # of the record of what it began with: inode and time
    expected: dict[bytes, ShippedEntry]
    signature: Signature | None = None
    unchanged: bool = False
    looked_s: float = 0.0


class Unchanged:
    """Remembers what it has read: files are read again only where something has touched them."""

    def __init__(self) -> None:
        self._known: dict[Path, _Known] = {}

    def look(self, data: Path, now_s: float | None = None) -> bool:
        """Blocks. False where that is not known, too."""
        now_s = clock.monotonic_s() if now_s is None else now_s
        try:
            record = data.with_name(following.RECORD).stat()
        except OSError:  # it was given nothing, or is gone
            self._known.pop(data, None)
            return False
        recorded = record.st_ino, record.st_mtime_ns
        known = self._known.get(data)
        if known is None or known.recorded != recorded:
            known = self._known[data] = _Known(recorded, entries_of(following.begun_with(data)))
        elif not known.unchanged and now_s < known.looked_s + CHANGED_AGAIN_S:
            return False
        known.looked_s = now_s
        try:
            known.unchanged = self._compare(data, known)
        except OSError:  # something goes on in it
            known.unchanged, known.signature = False, None
        return known.unchanged

    def _compare(self, data: Path, known: _Known) -> bool:
        root = os.open(data, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC)
        try:
            before, known.signature = known.signature, _signature(root, known.expected)
            if known.signature is None or known.signature == before:
                return known.signature is not None and known.unchanged
            found = {entry.path: entry for entry in read_all(root) if entry.path}
            expected = known.expected
            return found.keys() == expected.keys() and all(same(found[path], expected[path]) for path in found)
        finally:
            os.close(root)


def _signature(root: int, expected: dict[bytes, ShippedEntry]) -> Signature | None:
    """None as soon as there is something that it did not begin with."""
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
