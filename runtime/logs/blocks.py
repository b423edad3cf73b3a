"""A task's log in blocks of whole lines, forwards or backwards. Blocking.

A line that the files hold in several records is one record here, where its last part was. Records are not parsed
otherwise, so that a search can pass over a block at the speed of memory.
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

HELD_BYTES_MAX = 2 * JOINED_BYTES_MAX  # while the rest of a line is looked for


@dataclass(frozen=True)
class Block:
    """Reading forwards from `start`, with `lead` in front, gives the same lines."""

    records: bytes
    start: Position
    lead: bytes = b""  # the first parts of lines that end in this block


class ForwardJoiner:
    """Holds back the first parts of a line until its end comes."""

    def __init__(self, lead: bytes = b"") -> None:
        self._held = lead

    def feed(self, records: bytes) -> bytes:
        whole, self._held = _split_unfinished(self._held + records)
        if len(self._held) > HELD_BYTES_MAX:
            whole, self._held = whole + self._held, b""
        return joined(whole)

    def rest(self) -> bytes:
        held, self._held = self._held, b""
        return joined(held)


def newest_first(folder: Path, snapshot: Snapshot, since_unix_ms: int) -> Iterator[Block]:
    """To be `joined`. Parts of one line with more than a block of the other stream between them count as two lines."""
    held: Block | None = None
    for earlier in _whole_records(folder, snapshot, since_unix_ms):
        if held is None:
            held = earlier
            continue
        whole, lead = _split_unfinished(earlier.records)
        may_begin_earlier = lead and not _streams(lead) <= _streams(whole)
        if may_begin_earlier and len(held.records) < HELD_BYTES_MAX:
            held = Block(earlier.records + held.records, earlier.start)
        else:
            yield Block(lead + held.records, held.start, lead)
            held = Block(whole, earlier.start)
    if held is not None:
        yield held


def joined(records: bytes) -> bytes:
    """With one record for each line."""
    if not may_have_parts(records):
        return records
    begun: dict[bytes, bytearray] = {}  # by stream
    lines: list[bytes | bytearray] = []
    for record in records.split(b"\n")[:-1]:
        stream = _stream(record)
        if stream == b"not":  # a note may say that the rest is lost
            lines += begun.values()
            begun.clear()
        elif stream in begun or _is_part(record):
            line = begun.setdefault(stream, bytearray(record[: STREAM_AT + 3] + b" "))
            line += record[STREAM_AT:].partition(b" ")[2]
            if not _is_part(record) or len(line) >= JOINED_BYTES_MAX:
                lines.append(begun.pop(stream))
            continue
        lines.append(record)
    return b"\n".join([*lines, *begun.values(), b""])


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
            return  # rotated away, and all before it


def _split_unfinished(records: bytes) -> tuple[bytes, bytes]:
    """The records of lines that end here, and those of lines that do not."""
    if not may_have_parts(records):
        return records, b""
    whole: list[bytes] = []
    unfinished: list[bytes] = []
    ended: set[bytes] = set()
    for record in reversed(records.split(b"\n")[:-1]):
        if _is_part(record) and not ended & {_stream(record), b"not"}:
            unfinished.append(record)
        else:
            ended.add(_stream(record))
            whole.append(record)
    return b"\n".join([*reversed(whole), b""]), b"\n".join([*reversed(unfinished), b""])


def may_have_parts(records: bytes) -> bool:
    """Whether a record is as long as a part is. Looks at one line in 16 KiB."""
    place = 0
    while len(records) - place > LINE_BYTES_MAX:
        place = records.rfind(b"\n", place, place + LINE_BYTES_MAX) + 1
        if not place:
            return True
    return False


def _is_part(record: bytes) -> bool:
    return log_format.goes_on(record) and _stream(record) in (b"out", b"err")


def _stream(record: bytes) -> bytes:
    return record[STREAM_AT : STREAM_AT + 3]


def _streams(records: bytes) -> set[bytes]:
    return set(map(_stream, records.split(b"\n")[:-1]))
