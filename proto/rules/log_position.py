"""Tracks a reader's position in a task's log, to skip the lines that repeat after a reconnection. Pure."""

from __future__ import annotations

from collections import Counter

from proto.host_pb2 import LogLine

STREAMS_APART_MS_MAX = 60_000  # stdout and stderr are never this far out of order in a log file

LINES_MAX = 1 << 62  # more than any log has


class LogPosition:
    """Tracks the newest timestamp of stdout and of stderr.

    Lines that the host read from the container together share a timestamp, so it also counts the lines that have the
    newest one.
    """

    def __init__(self, *, of_tail: bool = False) -> None:
        """Starts tracking.

        `of_tail` means that the reader began with the last lines, and may have skipped some that share the first line's
        timestamp.
        """
        self._of_tail = of_tail
        self._oldest_ns: dict[bool, int] = {}  # by stream (True is stderr): the first timestamp read
        self._newest: dict[bool, tuple[int, int]] = {}  # by stream: the newest timestamp and its line count
        self._newest_at_resume: dict[bool, tuple[int, int]] = {}  # the same, as of the last reconnection
        # By stream: lines read again that have the timestamp in `_newest_at_resume`.
        self._repeated_counts: Counter[bool] = Counter()

    def prepare_resume(self) -> int | None:
        """Returns the Unix time in milliseconds from which to read the log again, or None if nothing was read."""
        self._newest_at_resume = {
            stream: (newest_ns, LINES_MAX if self._of_tail and newest_ns == self._oldest_ns[stream] else lines)
            for stream, (newest_ns, lines) in self._newest.items()
        }
        self._repeated_counts.clear()
        if not self._newest:
            return None
        stamps_ms = [unix_ns // 1_000_000 for unix_ns, _ in self._newest.values()]
        return max(min(stamps_ms), max(stamps_ms) - STREAMS_APART_MS_MAX)

    def is_new(self, line: LogLine) -> bool:
        """Returns whether the reader has not seen this line. Call it once for each line, in log order."""
        stream = line.standard_error
        seen_ns, seen_lines = self._newest_at_resume.get(stream, (-1, 0))
        if line.unix_ns < seen_ns:
            return False
        if line.unix_ns == seen_ns:
            self._repeated_counts[stream] += 1
            if self._repeated_counts[stream] <= seen_lines:
                return False
        self._oldest_ns.setdefault(stream, line.unix_ns)
        newest_ns, lines = self._newest.get(stream, (-1, 0))
        if line.unix_ns >= newest_ns:
            self._newest[stream] = (line.unix_ns, lines + 1 if line.unix_ns == newest_ns else 1)
        return True
