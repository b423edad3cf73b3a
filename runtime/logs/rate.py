"""Limits a task's log lines and bytes per second with two token buckets. Does no I/O.

Excess lines are dropped, and a periodic note in the log says how many.
"""

from __future__ import annotations

from runtime.logs.format import STAMP_LENGTH, note

BURST_S = 5  # bucket size, in seconds at the full rate
NOTE_INTERVAL_S = 10.0  # while lines are left out all the time


class LineRate:
    """Applies the rate limits to one log. A rate of 0 means unlimited."""

    def __init__(self, lines_per_s: int, bytes_per_s: int) -> None:
        self.left_out_lines = 0  # since the start
        self._rates = (lines_per_s, bytes_per_s)
        self._left = [float(lines_per_s * BURST_S), float(bytes_per_s * BURST_S)]
        self._seen_s = self._noted_s = 0.0
        self._missing = (0, 0)  # dropped lines and bytes not yet reported

    def admit(self, records: bytes, unix_ns: int) -> bytes:
        """Returns the records within the limits, followed by a note about dropped lines if one is due."""
        if not any(self._rates) or not records:
            return records
        self._fill(unix_ns / 1e9)
        kept = []
        before = self._missing
        for record in records[:-1].split(b"\n"):
            size = len(record) - STAMP_LENGTH
            if all(not rate or left >= 1 for rate, left in zip(self._rates, self._left, strict=True)):
                self._left[0] -= 1
                self._left[1] -= size  # a long line is paid for by those after it
                kept.append(record + b"\n")
            else:
                self._missing = (self._missing[0] + 1, self._missing[1] + size)
                self.left_out_lines += 1
        due = unix_ns / 1e9 - self._noted_s >= NOTE_INTERVAL_S or self._missing == before
        return b"".join(kept) + (self.finish(unix_ns) if due else b"")

    def finish(self, unix_ns: int) -> bytes:
        """Returns a note about dropped lines not yet reported, or b"" if there are none."""
        lines, size = self._missing
        if not lines:
            return b""
        self._missing = (0, 0)
        self._noted_s = unix_ns / 1e9
        bounds = zip(self._rates, ("lines", "bytes"), strict=True)
        bound = " or ".join(f"{rate} {unit} a second" for rate, unit in bounds if rate)
        return note(f"{lines} lines ({size} bytes) were left out: the task may write {bound}", unix_ns)

    def _fill(self, now_s: float) -> None:
        passed_s = max(0.0, now_s - self._seen_s)
        self._seen_s = now_s
        for number, rate in enumerate(self._rates):
            self._left[number] = min(rate * BURST_S, self._left[number] + passed_s * rate)
