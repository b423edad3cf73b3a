"""Writes a consistent state of a disk image, or only its changes, to standard output, as a separate program.

As in the live migration of a virtual machine, each round copies what changed during the one before. The last round
pauses writes. That round goes to a local file, so that tasks never wait for the network.

The *tracker* is the process that records which blocks change. A *point* is a named moment since which changes are
recorded: `point` names the state that is sent, and `parent` the one that the receiver already has. A *final* point is
made and sent while the image is unmounted.
"""

from __future__ import annotations

import collections
import errno
import itertools
import math
import mmap
import os
import shutil
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

from storage.errors import StorageFailure
from storage.extents import CHUNK_BYTES, RANGE, data_ranges
from storage.image_files import lock_detached
from storage.tracking import client, marks, stream
from storage.tracking.blocks import Blocks, Span

READERS = 4
LAST_ROUND_BYTES = 1 << 20
LAST_ROUND_BYTES_MAX = 1 << 30
SHRINKING = 0.7  # another round is worthwhile if it is at most this fraction of the previous one
PAUSE_S_MAX = 1.0
BETWEEN_PAUSES_S = 0.05
PAUSES_MAX = 30

Write = Callable[[bytes], object]


class Reader:
    """Reads an image with direct I/O, since a loop device with direct I/O does not keep the page cache up to date."""

    def __init__(self, image: Path) -> None:
        try:
            self._file = os.open(image, os.O_RDONLY | os.O_DIRECT)
        except OSError as error:
            if error.errno != errno.EINVAL:
                raise
            self._file = os.open(image, os.O_RDONLY)  # then the loop device has no direct I/O either
        self._threads = ThreadPoolExecutor(READERS)

    @property
    def size_bytes(self) -> int:
        return os.fstat(self._file).st_size

    def copy_all(self, write: Write) -> None:
        position = 0
        size_bytes = self.size_bytes
        for start, end, _ in itertools.chain(data_ranges(self._file), [(size_bytes, size_bytes, True)]):
            if start > position:
                write(RANGE.pack(position, start - position, False))
            blocks = Blocks()
            position = end
            blocks.add(start, end - start)
            self.copy(blocks, write)

    def copy(self, blocks: Blocks, write: Write, until_s: float = math.inf) -> None:
        """Copies blocks and removes them from `blocks`, until none is left or the time runs out."""

        def spans() -> Iterator[Span]:
            for region in blocks.pop_regions():
                yield from region
                if time.monotonic() > until_s:
                    return

        pending_reads: collections.deque[Future[bytes]] = collections.deque()
        overdue_spans: list[Span] = []
        for batch in _batches(spans()):
            pending_reads.append(self._threads.submit(self._read, batch, until_s, overdue_spans))
            if len(pending_reads) > READERS:
                write(pending_reads.popleft().result())
        for future in pending_reads:
            write(future.result())
        for span in overdue_spans:
            blocks.add(*span)

    def _read(self, batch: list[Span], until_s: float, overdue_spans: list[Span]) -> bytes:
        aligned = memoryview(mmap.mmap(-1, CHUNK_BYTES, mmap.MAP_PRIVATE))
        parts = []
        for offset, length in batch:
            if time.monotonic() > until_s:
                overdue_spans.append((offset, length))
                continue
            count = os.preadv(self._file, [aligned[:length]], offset)
            if not count or (count < length and offset + count != self.size_bytes):
                raise StorageFailure(f"it cannot be read at byte {offset + count}")
            parts.append(RANGE.pack(offset, count, True) + aligned[:count])
        return b"".join(parts)


def _batches(spans: Iterable[Span]) -> Iterator[list[Span]]:
    """Cuts and joins spans into lists of CHUNK_BYTES each."""
    batch = []
    free_bytes = CHUNK_BYTES
    for offset, length in spans:
        end = offset + length
        while count := min(end - offset, free_bytes):
            batch.append((offset, count))
            offset = offset + count
            free_bytes = free_bytes - count
            if not free_bytes:
                yield batch
                batch = []
                free_bytes = CHUNK_BYTES
    if batch:
        yield batch


class LiveCopy:
    """Copies an image in use. Methods return whether the data copied so far form a consistent state."""

    def __init__(self, reader: Reader, tracker: client.Call) -> None:
        self._reader = reader
        self._tracker = tracker
        self._unsent_blocks = Blocks()

    def catch_up(self, write: Write) -> bool:
        """Copies in rounds, as long as the backlog keeps shrinking."""
        previous_bytes = math.inf
        while True:
            self._tracker("sync")
            if self._collect_changes():
                return True
            size_bytes = self._unsent_blocks.size_bytes
            if previous_bytes <= LAST_ROUND_BYTES or size_bytes > SHRINKING * previous_bytes:
                return False
            previous_bytes = size_bytes
            self._reader.copy(self._unsent_blocks, write)

    def finish(self, write: Write) -> bool:
        """Copies the rest with the file system frozen, thawing it briefly after each second."""
        for _ in range(PAUSES_MAX):
            if self._unsent_blocks.size_bytes > LAST_ROUND_BYTES_MAX:
                break
            self._tracker("freeze")
            self._collect_changes()
            self._reader.copy(self._unsent_blocks, write, time.monotonic() + PAUSE_S_MAX)
            is_consistent = self._collect_changes()
            self._tracker("thaw")
            if is_consistent:
                return True
            time.sleep(BETWEEN_PAUSES_S)
        return False

    def _collect_changes(self) -> bool:
        changes = self._tracker("changes")
        self._unsent_blocks.update(Blocks(changes))
        return changes is None and not self._unsent_blocks


def _send_mounted(reader: Reader, image: Path, mount_point: Path, point: str, parent: str) -> None:
    stdout = sys.stdout.buffer
    with tempfile.SpooledTemporaryFile(stream.UNCHECKED_BYTES_MAX, dir=str(image.parent)) as spool_file:
        with client.connected(image, mount_point) as tracker:
            tracker("begin", point=point, parent=parent)
            if not parent:
                tracker("sync")
                tracker("changes")  # the full copy includes them
                reader.copy_all(stdout.write)
            live_copy = LiveCopy(reader, tracker)
            spool = stream.Spool(spool_file, image.parent)
            if not (
                live_copy.catch_up(stdout.write) or live_copy.catch_up(spool.write) or live_copy.finish(spool.write)
            ):
                raise StorageFailure("it changes faster than its disk can copy it")
        spool_file.seek(0)
        shutil.copyfileobj(spool_file, stdout, CHUNK_BYTES)


def _send_unmounted(reader: Reader, image: Path, point: str, parent: str) -> None:
    with lock_detached(image, shared=True) as file:
        points = marks.load(image.parent, file)
        if points.since(point) and point.endswith(marks.FINAL):
            raise StorageFailure("it has changed since its last point")
        if parent:
            reader.copy(points.since(parent), sys.stdout.buffer.write)
        else:
            reader.copy_all(sys.stdout.buffer.write)


def main(image: str, mount_point: str, point: str, parent: str) -> None:
    try:
        reader = Reader(Path(image))
        sys.stdout.buffer.write(stream.MAGIC)
        if os.path.ismount(mount_point) and not point.endswith(marks.FINAL):
            _send_mounted(reader, Path(image), Path(mount_point), point, parent)
        else:
            _send_unmounted(reader, Path(image), point, parent)
        sys.stdout.buffer.write(RANGE.pack(reader.size_bytes, 0, False))
        sys.stdout.buffer.flush()
    except (StorageFailure, OSError) as error:
        sys.exit(f"cannot send the image: {error}")
