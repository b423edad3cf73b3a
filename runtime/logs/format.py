"""Encodes and parses the records in log files. Does no I/O.

A record is one line: `2026-11-21T21:51:19.123456789Z out text`. The timestamp is when the daemon read it, in UTC. The
tag is `out` or `err`, with a `+` if the line exceeded LINE_BYTES_MAX and continues in that stream's next record. The
text is stored byte for byte. The tag `note` marks Fairway's own messages about the log.
"""

from __future__ import annotations

import calendar
import functools
import time

from proto.host_pb2 import LogLine

LINE_BYTES_MAX = 16 * 1024
JOINED_BYTES_MAX = 1024 * 1024
STAMP_LENGTH = 30  # of 2026-11-21T21:51:19.123456789Z
STREAM_AT = STAMP_LENGTH + 1
NOTE_PREFIX = b"fairway: "  # what readers see before a note


class LineSplitter:
    """Splits one stream into records, buffering at most one unfinished line."""

    def __init__(self, stream: str) -> None:
        self._tag = stream.encode()
        self._unfinished = b""
        self._skipping = False  # discarding the rest of a line whose start was lost

    @property
    def unfinished(self) -> bytes:
        """Returns the unterminated last line, which has at most LINE_BYTES_MAX bytes."""
        return self._unfinished

    def feed(self, data: bytes, unix_ns: int) -> bytes:
        """Returns records for the lines that `data` completes, and for the full parts of an overlong line."""
        if self._skipping:
            _, newline, data = data.partition(b"\n")
            self._skipping = not newline
        lines = (self._unfinished + data).split(b"\n")
        self._unfinished = lines.pop()
        head = stamp(unix_ns) + b" " + self._tag
        records = []
        for line in lines:
            while len(line) > LINE_BYTES_MAX:
                records.append(head + b"+ " + line[:LINE_BYTES_MAX])
                line = line[LINE_BYTES_MAX:]
            records.append(head + b" " + line)
        while len(self._unfinished) > LINE_BYTES_MAX:
            records.append(head + b"+ " + self._unfinished[:LINE_BYTES_MAX])
            self._unfinished = self._unfinished[LINE_BYTES_MAX:]
        return b"\n".join(records) + b"\n" if records else b""

    def give_up(self, data: bytes) -> None:
        """Discards `data` and every line that it overlaps."""
        self._unfinished = b""
        self._skipping = not data.endswith(b"\n")

    def finish(self, unix_ns: int) -> bytes:
        """Returns a record for the unterminated last line, if any, at the end of the stream."""
        if not self._unfinished:
            return b""
        rest = self._unfinished
        self._unfinished = b""
        return stamp(unix_ns) + b" " + self._tag + b" " + rest + b"\n"


class LineJoiner:
    """Reassembles long lines from their records."""

    def __init__(self) -> None:
        # Each stream's unfinished line, as its first record and all its text so far.
        self._partial_lines: dict[bool, tuple[LogLine, bytearray]] = {}

    @property
    def has_unfinished(self) -> bool:
        """Returns whether a line is waiting for its next record."""
        return bool(self._partial_lines)

    def feed(self, record: bytes) -> list[LogLine]:
        """Returns the lines that this record completes, each with the time of its first record.

        A line is split if it exceeds JOINED_BYTES_MAX or a note interrupts it.
        """
        line = parse(record)
        if line is None:
            return []
        if record[STAMP_LENGTH + 1 :].startswith(b"note "):
            return [*self.rest(), line]
        stream = line.standard_error
        if stream not in self._partial_lines and not is_continued(record):
            return [line]
        _, text = self._partial_lines.setdefault(stream, (line, bytearray()))
        text.extend(line.text)
        return [] if is_continued(record) and len(text) < JOINED_BYTES_MAX else [self._take(stream)]

    def rest(self) -> list[LogLine]:
        """Flushes the unfinished lines."""
        return [self._take(stream) for stream in list(self._partial_lines)]

    def _take(self, stream: bool) -> LogLine:
        line, text = self._partial_lines.pop(stream)
        line.text = bytes(text)
        return line


def is_continued(record: bytes) -> bool:
    """Returns whether the record's line continues in another record."""
    return record[STAMP_LENGTH + 4 : STAMP_LENGTH + 5] == b"+"


def note(message: str, unix_ns: int) -> bytes:
    """Returns a record with a message about the log itself."""
    return stamp(unix_ns) + b" note " + message.encode() + b"\n"


def stamp(unix_ns: int) -> bytes:
    seconds, nanoseconds = divmod(unix_ns, 1_000_000_000)
    return f"{time.strftime('%Y-%m-%dT%H:%M:%S', time.gmtime(seconds))}.{nanoseconds:09d}Z".encode()


def parse(record: bytes) -> LogLine | None:
    """Parses a record without its newline. Returns None if it is malformed, as after a torn write."""
    if len(record) < STAMP_LENGTH + 4 or record[STAMP_LENGTH - 1 : STAMP_LENGTH] != b"Z":
        return None
    tag, space, text = record[STAMP_LENGTH + 1 :].partition(b" ")
    if not space or tag.rstrip(b"+") not in (b"out", b"err", b"note"):
        return None
    try:
        unix_ns = _unix_s(record[:19]) * 1_000_000_000 + int(record[20 : STAMP_LENGTH - 1])
    except ValueError:
        return None
    if tag == b"note":
        return LogLine(unix_ns=unix_ns, standard_error=True, text=NOTE_PREFIX + text)
    return LogLine(unix_ns=unix_ns, standard_error=tag.startswith(b"err"), text=text)


def unix_s_of(record: bytes) -> int | None:
    """Returns the record's Unix time, or None if it is malformed."""
    try:
        return _unix_s(record[:19])
    except ValueError:
        return None


@functools.lru_cache(maxsize=16)
def _unix_s(text: bytes) -> int:
    """Parses a time, or raises ValueError. Cached, since parsing is slow and many lines share a second."""
    return calendar.timegm(time.strptime(text.decode(), "%Y-%m-%dT%H:%M:%S"))
