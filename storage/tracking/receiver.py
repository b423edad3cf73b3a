"""Updates the copy of a disk image from a stream of blocks on standard input, as a separate program.

The disk always holds a complete old or new state. The first stream fills a new image. Each later one goes to a journal,
which is applied when it is complete. Meanwhile the image is called PATCHING, so that nothing mounts it, and after an
interruption the journal is applied again.

A *point* is the name of the state that a stream carries, and `parent` is the point on which an incremental stream
builds. The `marks` module stores which blocks have changed since a point.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import sys
from collections.abc import Callable, Iterable
from pathlib import Path

from proto.process import durable
from storage.errors import StorageFailure
from storage.extents import CHUNK_BYTES, RANGE, data_ranges
from storage.image_files import IMAGE, INCOMING, lock_detached, reserve
from storage.tracking import marks, stream
from storage.tracking.blocks import BLOCK_BYTES, Blocks

PATCHING = "patching"
JOURNAL = ".journal"

Parts = Iterable[tuple[int, bytes]]  # offsets and their data


def receive(folder: Path, size_bytes: str, parent: str) -> None:
    with contextlib.suppress(StorageFailure, OSError):  # if patching fails, the old copy is unusable
        _patch(folder)
    _clear(folder)
    with (folder / INCOMING).open("xb", CHUNK_BYTES) as incoming:
        if not parent and not (folder / IMAGE).exists():
            reserve(incoming.fileno(), int(size_bytes))
            stream.apply(sys.stdin.buffer, incoming.fileno())
            return
        with lock_detached(folder / IMAGE) as image:
            points = marks.load(folder, image)
            if parent and points.since(parent):
                marks.forget(folder)
                raise StorageFailure("the copy has changed, so it is sent in full")
            if os.fstat(image).st_size < int(size_bytes):
                reserve(image, int(size_bytes))
                marks.save(folder, image, points)
            _write_journal(image, stream.Spool(incoming, folder), is_full=not parent)


def _write_journal(image: int, journal: stream.Spool, is_full: bool) -> None:
    """Journals the stream. A full stream is reduced to its differences, so the disk need not hold two images."""
    journal.write(stream.MAGIC)
    journal_end = 0  # below this offset, the journal may already differ from the image
    for offset, length, data in stream.ranges(sys.stdin.buffer, os.fstat(image).st_size):
        chunks: Parts = [(offset, data)] if data or not length else _zeros(image, offset, offset + length)
        if is_full and length and offset >= journal_end:
            chunks = _differences(image, chunks)
        for chunk_offset, chunk in chunks:
            journal.write(RANGE.pack(chunk_offset, len(chunk), bool(chunk)) + chunk)
        journal_end = max(journal_end, offset + length)


def _zeros(image: int, start: int, end: int) -> Parts:
    """Yields zeros for the parts of a range in which the image has data."""
    for data_start, data_end, _ in data_ranges(image, start):
        if data_start >= end:
            return
        for offset in range(data_start, min(data_end, end), CHUNK_BYTES):
            yield offset, bytes(min(CHUNK_BYTES, min(data_end, end) - offset))


def _differences(image: int, chunks: Parts) -> Parts:
    """Yields the blocks of `chunks` that the image does not have."""
    for offset, new in chunks:
        if (old := os.pread(image, len(new), offset)) == new:
            continue
        for start in range(0, len(new), BLOCK_BYTES):
            if (block := new[start : start + BLOCK_BYTES]) != old[start : start + BLOCK_BYTES]:
                yield offset + start, block


def commit(folder: Path, point: str) -> None:
    if (folder / IMAGE).exists():
        with lock_detached(folder / IMAGE):
            durable.replace(folder / INCOMING, folder / f"{point}{JOURNAL}")
            durable.rename(folder / IMAGE, folder / PATCHING)
        _patch(folder)
    else:
        with lock_detached(folder / INCOMING) as image:
            _publish(folder / INCOMING, image, point)


def is_patching(folder: Path) -> bool:
    return not (folder / IMAGE).exists() and (folder / PATCHING).exists()


def recover(folder: Path) -> None:
    """Finishes an update that has begun to change the image, and removes the leftovers of any other update."""
    _patch(folder)
    _clear(folder)


def _clear(folder: Path) -> None:
    for leftover in (folder / INCOMING, folder / PATCHING, *folder.glob(f"*{JOURNAL}")):
        leftover.unlink(missing_ok=True)


def _patch(folder: Path) -> None:
    if not is_patching(folder):
        return
    with lock_detached(folder / PATCHING) as image:
        if (journal := next(folder.glob(f"*{JOURNAL}"), None)) is None:
            raise StorageFailure(f"its journal is missing from {folder}")
        with journal.open("rb", CHUNK_BYTES) as source:
            stream.apply(source, image)
        _publish(folder / PATCHING, image, journal.stem)
        journal.unlink()


def _publish(path: Path, image: int, point: str) -> None:
    marks.save(path.parent, image, marks.Marks({point: Blocks()}))
    durable.rename(path, path.with_name(IMAGE))


def main(step: str, folder: str, *arguments: str) -> None:
    os.umask(0o077)
    steps: dict[str, Callable[..., None]] = {"receive": receive, "commit": commit, "recover": recover}
    try:
        fcntl.flock(os.open(folder, os.O_RDONLY), fcntl.LOCK_EX)  # a step may outlive the daemon that started it
        steps[step](Path(folder), *arguments)
    except (StorageFailure, OSError) as error:
        if step == "receive":
            Path(folder, INCOMING).unlink(missing_ok=True)  # it may have filled the disk
        sys.exit(f"cannot receive the image: {error}")
