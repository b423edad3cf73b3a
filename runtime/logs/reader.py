"""Where in a task's log files to begin, and what comes next. Blocking; called in threads."""

from __future__ import annotations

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
LOOKED_AT_MAX = 10_000  # of more lines, those that are several records count as several


@dataclass(frozen=True)
class Position:
    number: int  # of the file
    offset_bytes: int


class LogReader:
    """Reads the lines that are asked for. Unless it follows the log, it ends where the log ended when it was made,
    however fast the task writes meanwhile."""

    def __init__(self, folder: Path, choice: LogChoice, follow: bool) -> None:
        self._folder = folder
        self._snapshot = snapshot = Snapshot(folder)
        self._joiner = LineJoiner()
        self._position = _beginning(folder, snapshot, choice)
        self._end = None if follow else Position(max(snapshot.numbers, default=0), snapshot.size_bytes)

    def read(self) -> list[LogLine] | None:
        """The next lines, which may be none; None: there is no more yet."""
        records, after = _next_records(self._folder, self._position, self._end, self._snapshot)
        if after == self._position:
            if self._end is not None or not self._was_truncated():
                return None
            after = Position(after.number, 0)
        self._position = after
        self._snapshot.release_before(after.number)
        return [line for record in records for line in self._joiner.feed(record)]

    def _was_truncated(self) -> bool:
        """By another program, such as logrotate."""
        try:
            return log_files.path_of(self._folder, self._position.number).stat().st_size < self._position.offset_bytes
        except FileNotFoundError:
            return False

    def rest(self) -> list[LogLine]:
        """Lines whose end is not in the log."""
        return self._joiner.rest()


def _beginning(folder: Path, snapshot: Snapshot, choice: LogChoice) -> Position:
    """Before the last records that are asked for, and after files that ended before."""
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
    """The next whole records and the position after them; an unmoved position: there is no more yet."""
    records, after = _next_records(folder, position)
    parsed = (log_format.parse(record) for record in records)
    return [line for line in parsed if line is not None], after


def texts_after(folder: Path, position: Position, stream: str) -> Iterator[tuple[bytes, bool]]:
    """What the log has of a stream from there on: each record's text, and whether its line goes on in the next."""
    while True:
        records, after = _next_records(folder, position)
        for record in records:
            tag, _, text = record[log_format.STAMP_LENGTH + 1 :].partition(b" ")
            if tag.rstrip(b"+") == stream.encode():
                yield text, tag.endswith(b"+")
        if after == position:
            return
        position = after


def _next_records(
    folder: Path, position: Position, until: Position | None = None, snapshot: Snapshot | None = None
) -> tuple[list[bytes], Position]:
    # Listed before reading: a file with a successor is complete.
    present = sorted({*log_files.numbers(folder), *(snapshot.numbers if snapshot else ())})
    if position.number not in present:
        later = [number for number in present if number > position.number]
        if not later:
            return [], position
        position = Position(later[0], 0)
    left_bytes = BATCH_BYTES_MAX
    if until is not None and position.number >= until.number:
        left_bytes = until.offset_bytes - position.offset_bytes if position.number == until.number else 0
        if left_bytes <= 0:
            return [], position
    try:
        opened = snapshot.open(position.number) if snapshot else open_by_name(folder, position.number)
        data = _data_at(opened, position.offset_bytes)[:left_bytes]
    except FileNotFoundError:
        return [], Position(position.number + 1, 0)
    end = data.rfind(b"\n") + 1
    if end == 0 and len(data) < log_files.RECORD_BYTES_MAX:
        later = [number for number in present if number > position.number]
        return [], Position(later[0], 0) if later else position
    end = end or len(data)  # no record is that long: foreign bytes, passed over
    return data[:end].split(b"\n"), Position(position.number, position.offset_bytes + end)


def _data_at(opened: Opened, offset_bytes: int) -> bytes:
    file, compressed = opened
    with file:
        if compressed:
            return log_archive.read_from(file, offset_bytes)
        file.seek(offset_bytes)
        return file.read(BATCH_BYTES_MAX)


def _backwards(snapshot: Snapshot, number: int) -> Iterator[tuple[int, bytes]]:
    """(offset, data) of the blocks of a file, the last one first."""
    file, compressed = snapshot.open(number)
    with file:
        if compressed:
            for member in reversed(list(log_archive.members(file))):
                yield member.plain_offset_bytes, log_archive.content(file, member)
            return
        offset = snapshot.size_bytes if number == snapshot.numbers[-1] else file.seek(0, 2)
        while offset > 0:
            start = max(0, offset - BATCH_BYTES_MAX)
            file.seek(start)
            yield start, file.read(offset - start)
            offset = start


def _before_last(snapshot: Snapshot, lines: int) -> Position:
    """Reads backwards, block by block, until `lines` line ends were seen."""
    present = snapshot.numbers
    if not present:
        return Position(0, 0)
    wanted = lines + 1  # the end of the record before counts too
    for number in reversed(present):
        try:
            for start, data in _backwards(snapshot, number):
                count = data.count(b"\n")
                if count >= wanted:
                    place = len(data)
                    for _ in range(wanted):
                        place = data.rfind(b"\n", 0, place)
                    return Position(number, start + place + 1)
                wanted -= count
        except FileNotFoundError:
            break
    return Position(present[0], 0)


def _before_last_chosen(snapshot: Snapshot, choice: LogChoice) -> Position:
    """The same for some records only, or where lines may be several records: each has to be looked at."""
    present, wanted, found = snapshot.numbers, choice.tail_lines, Position(0, 0)
    for number in reversed(present):
        begun = b""  # the end of a record whose beginning is in the block before
        try:
            for start, block in _backwards(snapshot, number):
                data = block + begun
                whole = data.find(b"\n") + 1 if start > 0 else 0
                if start > 0 and whole == 0:
                    begun = data
                    continue
                begun = data[:whole]
                end = data.rfind(b"\n", whole)
                while end >= whole:
                    first = max(data.rfind(b"\n", whole, end) + 1, whole)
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
