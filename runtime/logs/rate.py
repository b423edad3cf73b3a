"""Limits a task's log lines and bytes per second with two token buckets. Does no I/O.

Excess lines are dropped, and a periodic message (a *note*) in the log says how many. A *record* is one encoded line.
"""

from __future__ import annotations

from runtime.logs.format import STAMP_LENGTH, note

BURST_S = 5  # bucket size, in seconds at the full rate
NOTE_INTERVAL_S = 10.0  # between notes while lines are being dropped continuously


class LineRate:
    """Applies the rate limits to one log. A rate of 0 means unlimited."""

    def __init__(self, lines_per_s: int, bytes_per_s: int) -> None:
        self.left_out_lines = 0  # total number of dropped lines
        self._rates = (lines_per_s, bytes_per_s)
        self._tokens = [float(lines_per_s * BURST_S), float(bytes_per_s * BURST_S)]
        self._refilled_s = self._last_note_s = 0.0
        self._unreported = (0, 0)  # dropped lines and bytes not yet reported

    def admit(self, records: bytes, unix_ns: int) -> bytes:
        """Returns the records within the limits, followed by a note about dropped lines if one is due."""
        if not any(self._rates) or not records:
            return records
        self._refill(unix_ns / 1e9)
        admitted = []
        unreported_before = self._unreported
        for record in records[:-1].split(b"\n"):
            size = len(record) - STAMP_LENGTH
            if all(not rate or tokens >= 1 for rate, tokens in zip(self._rates, self._tokens, strict=True)):
                self._tokens[0] -= 1
                self._tokens[1] -= size  # may go negative, so later lines pay for a long one
                admitted.append(record + b"\n")
            else:
                self._unreported = (self._unreported[0] + 1, self._unreported[1] + size)
                self.left_out_lines += 1
        note_is_due = unix_ns / 1e9 - self._last_note_s >= NOTE_INTERVAL_S or self._unreported == unreported_before
        return b"".join(admitted) + (self.finish(unix_ns) if note_is_due else b"")

    def finish(self, unix_ns: int) -> bytes:
        """Returns a note about dropped lines not yet reported, or b"" if there are none."""
        lines, size = self._unreported
        if not lines:
            return b""
        self._unreported = (0, 0)
        self._last_note_s = unix_ns / 1e9
        bounds = zip(self._rates, ("lines", "bytes"), strict=True)
        bound = " or ".join(f"{rate} {unit} a second" for rate, unit in bounds if rate)
        return note(f"{lines} lines ({size} bytes) were left out: the task may write {bound}", unix_ns)

    def _refill(self, now_s: float) -> None:
        elapsed_s = max(0.0, now_s - self._refilled_s)
        self._refilled_s = now_s
        for number, rate in enumerate(self._rates):
            self._tokens[number] = min(rate * BURST_S, self._tokens[number] + elapsed_s * rate)
