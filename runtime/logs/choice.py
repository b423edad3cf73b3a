"""Filters log records by time and stream. Does no I/O.

A *record* is one line of a log file: a fixed-length timestamp, the stream ("out" or "err") and text.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property

from proto.host_pb2 import LogLine
from runtime.logs import format as log_format
from runtime.logs.format import STREAM_AT

_NS_MAX = 1 << 63
_TAGS = {"stdout": b"out", "stderr": b"err"}


@dataclass(frozen=True)
class LogChoice:
    """Describes which records to read. The defaults select all of them."""

    tail_lines: int = -1  # keep only this many of the last matching lines; -1 keeps all
    since_unix_ms: int = 0
    until_unix_ms: int = 0  # inclusive; 0 means no end
    stream: str = ""  # "stdout" or "stderr"; empty selects both
    share: str = ""  # the name of the rate-limit budget that the read is charged to, if any; see read_pace.py

    @property
    def counts_all(self) -> bool:
        """Returns whether every record counts towards `tail_lines`."""
        return not self.stream and not self.until_unix_ms

    def has_record(self, record: bytes) -> bool:
        """Returns whether a record, given without its newline, counts towards `tail_lines`."""
        if len(record) < STREAM_AT + 3:
            return False
        if self.stream and record[STREAM_AT : STREAM_AT + 3] != _TAGS[self.stream]:
            return False
        return self.side_of(record[: log_format.STAMP_LENGTH]) <= 0

    def has_whole_record(self, record: bytes) -> bool:
        """Returns whether an unparsed record is in the requested period and stream, as `has` does for a line."""
        if len(record) < STREAM_AT + 4:
            return False
        if self.stream and (record[STREAM_AT : STREAM_AT + 3] == b"out") != (self.stream == "stdout"):
            return False
        return self.side_of(record[: log_format.STAMP_LENGTH]) == 0

    def side_of(self, stamp: bytes) -> int:
        """Returns -1, 0 or 1 for a timestamp before, within or after the requested period.

        Timestamps have a fixed length and time zone, so they compare correctly as bytes.
        """
        if self.until_unix_ms and stamp > self._stamps[1]:
            return 1
        return -1 if self.since_unix_ms and stamp < self._stamps[0] else 0

    @cached_property
    def _stamps(self) -> tuple[bytes, bytes]:
        since_ns, until_ns = (min(max(ns, 0), _NS_MAX) for ns in (self.since_unix_ms * 1_000_000, self._until_ns))
        return log_format.stamp(since_ns), log_format.stamp(until_ns)

    def has(self, line: LogLine) -> bool:
        """Returns whether a parsed line is in the requested period and stream."""
        if line.unix_ns < self.since_unix_ms * 1_000_000:
            return False
        if self.stream and line.standard_error != (self.stream == "stderr"):
            return False
        return not self.is_past(line)

    def is_past(self, line: LogLine) -> bool:
        return bool(self.until_unix_ms) and line.unix_ns > self._until_ns

    @property
    def _until_ns(self) -> int:
        return self.until_unix_ms * 1_000_000 + 999_999


ALL = LogChoice()
