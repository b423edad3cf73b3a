"""Reads a task's log in blocks of whole lines, forwards or backwards, with blocking I/O.

A *record* is one line of a log file: a timestamp, a tag ("out", "err", or "note" for Fairway's own messages) and text.
A long line of output is split over several records, its *parts*, and is joined at the position of its last part.
Records are not otherwise parsed, so that a search can skip a block quickly.

A `Snapshot` is the set of the log's files at one moment.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from runtime.logs import files as log_files
from runtime.logs import format as log_format
from runtime.logs.format import JOINED_BYTES_MAX, LINE_BYTES_MAX, STREAM_AT
from runtime.logs.reader import Position, backwards
from runtime.logs.snapshot import Snapshot

HELD_BYTES_MAX = 2 * JOINED_BYTES_MAX  # buffered while looking for the other parts of a split line


@dataclass(frozen=True)
class Block:
    """Holds a run of records. Reading forwards from `start`, with `lead` prepended, gives the same lines."""

    records: bytes
    start: Position
    lead: bytes = b""  # the first parts of lines that end in this block


class ForwardJoiner:
    """Joins split lines while reading forwards, buffering their first parts until the last one arrives."""

    def __init__(self, lead: bytes = b"") -> None:
        self._unfinished = lead

    def feed(self, records: bytes) -> bytes:
        complete, self._unfinished = _split_unfinished(self._unfinished + records)
        if len(self._unfinished) > HELD_BYTES_MAX:
            complete = complete + self._unfinished
            self._unfinished = b""
        return join_split_lines(complete)

    def rest(self) -> bytes:
        unfinished = self._unfinished
        self._unfinished = b""
        return join_split_lines(unfinished)


def newest_first(folder: Path, snapshot: Snapshot, since_unix_ms: int) -> Iterator[Block]:
    """Yields blocks for `join_split_lines`, newest first.

    A split line is returned as two lines if more than a block of the other stream's records separates its parts.
    """
    pending: Block | None = None
    for earlier in _whole_records(folder, snapshot, since_unix_ms):
        if pending is None:
            pending = earlier
            continue
        complete, lead = _split_unfinished(earlier.records)
        may_begin_earlier = lead and not _streams(lead) <= _streams(complete)
        if may_begin_earlier and len(pending.records) < HELD_BYTES_MAX:
            pending = Block(earlier.records + pending.records, earlier.start)
        else:
            yield Block(lead + pending.records, pending.start, lead)
            pending = Block(complete, earlier.start)
    if pending is not None:
        yield pending


def join_split_lines(records: bytes) -> bytes:
    """Joins split lines, so that each line is one record."""
    if not may_have_parts(records):
        return records
    partial_lines: dict[bytes, bytearray] = {}  # by stream
    lines: list[bytes | bytearray] = []
    for record in records.split(b"\n")[:-1]:
        stream = _stream(record)
        if stream == b"not":  # the tag "note" ends all split lines, since it may say that their rest is lost
            lines += partial_lines.values()
            partial_lines.clear()
        elif stream in partial_lines or _is_part(record):
            line = partial_lines.setdefault(stream, bytearray(record[: STREAM_AT + 3] + b" "))
            line += record[STREAM_AT:].partition(b" ")[2]
            if not _is_part(record) or len(line) >= JOINED_BYTES_MAX:
                lines.append(partial_lines.pop(stream))
            continue
        lines.append(record)
    return b"\n".join([*lines, *partial_lines.values(), b""])


def _whole_records(folder: Path, snapshot: Snapshot, since_unix_ms: int) -> Iterator[Block]:
    for number in reversed(snapshot.numbers):
        try:
            if since_unix_ms and log_files.changed_unix_ms(folder, number) < since_unix_ms:
                continue
        except FileNotFoundError:
            pass  # the snapshot may still have it
        try:
            for start, records in backwards(snapshot, number):
                yield Block(records, Position(number, start))
        except FileNotFoundError:
            return  # rotation removed this file and all older ones


def _split_unfinished(records: bytes) -> tuple[bytes, bytes]:
    """Splits the records into those of complete lines and those of unfinished lines."""
    if not may_have_parts(records):
        return records, b""
    complete: list[bytes] = []
    unfinished: list[bytes] = []
    ended_streams: set[bytes] = set()
    for record in reversed(records.split(b"\n")[:-1]):
        if _is_part(record) and not ended_streams & {_stream(record), b"not"}:
            unfinished.append(record)
        else:
            ended_streams.add(_stream(record))
            complete.append(record)
    return b"\n".join([*reversed(complete), b""]), b"\n".join([*reversed(unfinished), b""])


def may_have_parts(records: bytes) -> bool:
    """Returns whether any record is long enough to be part of a split line. Checks one line per 16 KiB."""
    offset = 0
    while len(records) - offset > LINE_BYTES_MAX:
        offset = records.rfind(b"\n", offset, offset + LINE_BYTES_MAX) + 1
        if not offset:
            return True
    return False


def _is_part(record: bytes) -> bool:
    return log_format.is_continued(record) and _stream(record) in (b"out", b"err")


def _stream(record: bytes) -> bytes:
    return record[STREAM_AT : STREAM_AT + 3]


def _streams(records: bytes) -> set[bytes]:
    return set(map(_stream, records.split(b"\n")[:-1]))
