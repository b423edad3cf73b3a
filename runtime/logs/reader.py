"""Seeks in and reads a task's log files. Functions block and run in threads."""

from __future__ import annotations

import itertools
import os
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from proto.host_pb2 import LogLine
from runtime.logs import archive as log_archive
from runtime.logs import files as log_files
from runtime.logs import format as log_format
from runtime.logs.choice import LogChoice
from runtime.logs.format import LineJoiner
from runtime.logs.snapshot import Opened, Snapshot, open_by_name

BATCH_BYTES_MAX = 256 * 1024
USUAL_RECORD_BYTES = 1024
LOOKED_AT_MAX = 10_000  # a longer tail counts records instead of joined lines


@dataclass(frozen=True)
class Position:
    number: int  # of the file
    offset_bytes: int


class LogReader:
    """Reads the lines that are asked for. Unless it follows the log, it ends where the log ended when it was made,
    however fast the task writes meanwhile."""

    def __init__(
        self,
        folder: Path,
        choice: LogChoice,
        follow: bool,
        snapshot: Snapshot | None = None,
        start: Position | None = None,
    ) -> None:
        """Opens the log at `start`, or else where `choice` begins."""
        self.gap_count = 0  # times that files were deleted before they were read
        self._folder = folder
        self._snapshot = snapshot = snapshot or Snapshot(folder)
        self._choice = choice
        self._joiner = LineJoiner()
        self._position = start or _start_position(folder, snapshot, choice)
        self._end = None if follow else Position(max(snapshot.numbers, default=0), snapshot.size_bytes)

    def read(self) -> list[LogLine] | None:
        """Returns the next batch of lines, which may be empty, or None at the current end."""
        if (records := self.read_records()) is None:
            return None
        batch = records.split(b"\n")
        if self._choice.since_unix_ms and not self._joiner.has_unfinished:
            batch = list(itertools.dropwhile(self._is_too_old, batch))
        return [line for record in batch for line in self._joiner.feed(record)]

    def _is_too_old(self, record: bytes) -> bool:
        """Returns whether the record is a whole line from before the requested period. This is cheaper than parsing."""
        return self._choice.side_of(record[: log_format.STAMP_LENGTH]) < 0 and not log_format.goes_on(record)

    def read_records(self) -> bytes | None:
        """Returns the next batch as raw records, or None at the current end."""
        records, after = _next_records(self._folder, self._position, self._end, self._snapshot)
        if after == self._position:
            if self._end is not None or not self._was_truncated():
                return None
            after = Position(after.number, 0)
        self.gap_count += is_gap(self._folder, self._position, after, bool(records))
        self._position = after
        self._snapshot.release_before(after.number)
        return records

    def _was_truncated(self) -> bool:
        """Returns whether another program, such as logrotate, has truncated the file."""
        try:
            return log_files.path_of(self._folder, self._position.number).stat().st_size < self._position.offset_bytes
        except FileNotFoundError:
            return False

    def rest(self) -> list[LogLine]:
        """Flushes the unfinished lines."""
        return self._joiner.rest()


def is_gap(folder: Path, before: Position, after: Position, has_read: bool) -> bool:
    """Returns whether one read has passed over lines that rotation had deleted."""
    if before.number == 0 or after.number <= before.number:
        return False
    # Leaving a finished file reads nothing. A log of one file deletes it at once, also if it was read to its end.
    return after.number > before.number + 1 or (has_read and after.number + 1 in log_files.numbers(folder))


def _start_position(folder: Path, snapshot: Snapshot, choice: LogChoice) -> Position:
    """Returns where to start reading, according to `tail_lines` or `since_unix_ms`."""
    present = snapshot.numbers
    if choice.tail_lines > 0 and (not choice.counts_all or choice.tail_lines <= LOOKED_AT_MAX):
        return _before_last_chosen(snapshot, choice)
    if choice.tail_lines >= 0:
        return _before_last(snapshot, choice.tail_lines)
    for number in present:
        try:
            if log_files.changed_unix_ms(folder, number) < choice.since_unix_ms:
                continue
        except OSError:
            pass  # removed just now: the snapshot may still have it
        return Position(number, 0)
    return Position(present[-1], 0) if present else Position(0, 0)


def read_batch(folder: Path, position: Position) -> tuple[list[LogLine], Position]:
    """Returns the next records and the position after them, which is unchanged at the current end."""
    records, after = _next_records(folder, position)
    parsed = map(log_format.parse, records.split(b"\n"))
    return [line for line in parsed if line is not None], after


def texts_after(folder: Path, position: Position, stream: str) -> Iterator[tuple[bytes, bool]]:
    """Yields the text of a stream's records from `position` on, and whether each line continues."""
    while True:
        records, after = _next_records(folder, position)
        for record in records.split(b"\n"):
            tag, _, text = record[log_format.STAMP_LENGTH + 1 :].partition(b" ")
            if tag.rstrip(b"+") == stream.encode():
                yield text, tag.endswith(b"+")
        if after == position:
            return
        position = after


def _next_records(
    folder: Path, position: Position, until: Position | None = None, snapshot: Snapshot | None = None
) -> tuple[bytes, Position]:
    # Listed before reading: a file with a successor is complete.
    listed = log_files.numbers(folder) if until is None else []
    present = sorted({*listed, *(snapshot.numbers if snapshot else ())})
    if position.number not in present:
        later = [number for number in present if number > position.number]
        if not later:
            return b"", position
        position = Position(later[0], 0)
    left_bytes = BATCH_BYTES_MAX
    if until is not None and position.number >= until.number:
        left_bytes = until.offset_bytes - position.offset_bytes if position.number == until.number else 0
        if left_bytes <= 0:
            return b"", position
    try:
        opened = snapshot.open(position.number) if snapshot else open_by_name(folder, position.number)
        data = _data_at(opened, position.offset_bytes)[:left_bytes]
    except FileNotFoundError:
        return b"", Position(position.number + 1, 0)
    end = data.rfind(b"\n") + 1
    if end == 0 and len(data) < log_files.RECORD_BYTES_MAX:
        later = [number for number in present if number > position.number]
        return b"", Position(later[0], 0) if later else position
    # No record is this long, so data without a newline is garbage and is skipped.
    return data[:end], Position(position.number, position.offset_bytes + (end or len(data)))


def _data_at(opened: Opened, offset_bytes: int) -> bytes:
    file, compressed = opened
    with file:
        if compressed:
            return log_archive.read_from(file, offset_bytes)
        file.seek(offset_bytes)
        return file.read(BATCH_BYTES_MAX)


def backwards(snapshot: Snapshot, number: int) -> Iterator[tuple[int, bytes]]:
    """Yields (offset, whole records) for each block of a file, last first. Raises OSError."""
    file, compressed = snapshot.open(number)
    with file:
        if compressed:
            for member in reversed(list(log_archive.members(file))):
                data = log_archive.content(file, member)
                yield member.plain_offset_bytes, data[: data.rfind(b"\n") + 1]
            return
        offset = snapshot.size_bytes if number == snapshot.numbers[-1] else file.seek(0, 2)
        while offset > 0:
            start = max(0, offset - BATCH_BYTES_MAX - log_files.RECORD_BYTES_MAX)
            if start > 0:
                start += _to_next_record(file.fileno(), start)
            data = os.pread(file.fileno(), offset - start, start)
            yield start, data[: data.rfind(b"\n") + 1]
            offset = start


def _to_next_record(file: int, offset_bytes: int) -> int:
    """Returns the distance to the next record, or 0 in garbage. An extra read is cheaper than slicing a block."""
    short = os.pread(file, USUAL_RECORD_BYTES, offset_bytes).find(b"\n") + 1
    return short or os.pread(file, log_files.RECORD_BYTES_MAX, offset_bytes).find(b"\n") + 1


def _before_last(snapshot: Snapshot, lines: int) -> Position:
    """Reads backwards, block by block, until `lines` line ends were seen."""
    present = snapshot.numbers
    if not present:
        return Position(0, 0)
    wanted = lines + 1  # the end of the record before counts too
    for number in reversed(present):
        try:
            for start, data in backwards(snapshot, number):
                count = data.count(b"\n")
                if count >= wanted:
                    offset = len(data)
                    for _ in range(wanted):
                        offset = data.rfind(b"\n", 0, offset)
                    return Position(number, start + offset + 1)
                wanted -= count
        except FileNotFoundError:
            break
    return Position(present[0], 0)


def _before_last_chosen(snapshot: Snapshot, choice: LogChoice) -> Position:
    """Works like `_before_last`, but examines each record, to apply filters and count split lines once."""
    present = snapshot.numbers
    wanted = choice.tail_lines
    found = Position(0, 0)
    for number in reversed(present):
        try:
            for start, data in backwards(snapshot, number):
                end = len(data) - 1
                while end >= 0:
                    first = data.rfind(b"\n", 0, end) + 1
                    record = data[first:end]
                    if log_format.goes_on(record):
                        if wanted == 0 and choice.has_record(record):
                            found = Position(number, start + first)  # the beginning of that line
                    elif wanted == 0:
                        return found
                    elif choice.has_record(record):
                        wanted -= 1
                        found = Position(number, start + first)
                    end = first - 1
        except FileNotFoundError:
            break
    if wanted == 0:
        return found
    return Position(present[0], 0) if present else Position(0, 0)
