"""Stores which blocks of a disk image have changed since each point.

A *point* is a named moment that serves as the base of an incremental transfer. It holds no data. While the image is
mounted, the tracker (the process that records writes) has the points in memory. Otherwise they are in a file beside the
image. Losing them costs only a full transfer, so they are dropped whenever they might be inaccurate.
"""

from __future__ import annotations

import contextlib
import json
import os
from collections.abc import Collection, Iterator
from pathlib import Path

from proto.process import durable
from storage.errors import StorageFailure
from storage.image_files import lock_detached
from storage.spare_files import write_record
from storage.tracking.blocks import Blocks

# The suffix of a point that is made and sent while the image is unmounted. Only such a point has the same content on
# every host. Any other point refers to whatever state the image had when its transfer ended.
FINAL = "-final"
LOST = "the list of its changed blocks was lost, so it is sent in full"
_FILE = "changes.json"


class Marks(dict[str, Blocks]):
    """Maps the name of each point to the blocks that have changed since it was made."""

    def edit(self, add: str = "", keep: Collection[str] | None = None) -> list[str]:
        """Adds a point, or removes all but some. Returns the names that are left."""
        if add:
            self.setdefault(add, Blocks())
        for name in self.keys() - (self if keep is None else keep):
            del self[name]
        return [*self]

    def since(self, point: str) -> Blocks:
        if point not in self:
            raise StorageFailure(LOST)
        return self[point]


def load(folder: Path, image: int) -> Marks:
    """Loads the saved points. Returns none if anything else, such as e2fsck, has written to the image."""
    with contextlib.suppress(FileNotFoundError, ValueError, LookupError, TypeError):
        saved = json.loads((folder / _FILE).read_bytes())
        if saved["image"] == _version(image):
            return Marks({name: Blocks(encoded) for name, encoded in saved["points"].items()})
    return Marks()


def save(folder: Path, image: int, marks: Marks) -> None:
    os.fsync(image)
    points = {name: blocks.encode() for name, blocks in marks.items()}
    write_record(folder / _FILE, json.dumps({"image": _version(image), "points": points}).encode())


def forget(folder: Path) -> None:
    """Deletes the saved points. Call it before mounting: a power cut may leave new data with the old mtime."""
    (folder / _FILE).unlink(missing_ok=True)
    durable.sync(folder)


@contextlib.contextmanager
def editing(image: Path) -> Iterator[Marks]:
    """Yields the points of an unmounted image, and saves them if one was added or removed."""
    with lock_detached(image, shared=True) as file:
        marks = load(image.parent, file)
        old_names = {*marks}
        yield marks
        if marks.keys() != old_names:
            save(image.parent, file, marks)


def _version(image: int) -> list[int]:
    status = os.fstat(image)
    return [status.st_ino, status.st_size, status.st_mtime_ns]
