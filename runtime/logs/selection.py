"""Selects a search's matches and their context lines, up to a limit. Does no I/O.

A *block* is a run of *records*, the raw lines of a log file. A *hit* is a matching line.
"""

from __future__ import annotations

import math
from collections import deque

from proto.host_pb2 import LogLine
from runtime.logs import format as log_format
from runtime.logs.choice import LogChoice
from runtime.logs.finder import Finder

CONTEXT_BYTES_MAX = 4 << 20  # of lines buffered as context for the next match
GROUP_BYTES_MAX = 1 << 20  # when searching newest first, longer runs of adjacent lines are split into groups


class Selection:
    """Turns blocks, fed in search order, into groups of lines. A group is in log order and must stay together."""

    def __init__(self, finder: Finder, choice: LogChoice, *, skipped: int = 0, wanted: float = math.inf) -> None:
        """Prepares to skip the first `skipped` matches and select the next `wanted`."""
        self._finder = finder
        self._choice = choice
        self._hits_to_skip = skipped
        self._hits_needed = wanted
        self._context_lines = finder.search.context_lines
        self._backwards = finder.search.newest_first
        self._context_before: deque[bytes] = deque(maxlen=self._context_lines)  # records since the last selected one
        self._context_after_count = 0  # context lines still to select after the last hit
        self._after_gap = True  # whether a line was skipped since the last selected one
        self._group: list[LogLine] = []
        self._group_bytes = 0
        self._ready_groups: list[list[LogLine]] = []

    @property
    def is_complete(self) -> bool:
        return self._hits_needed <= 0 and not self._context_after_count

    def hits(self, records: bytes) -> list[tuple[bytes, LogLine]]:
        return [hit for hit in self._finder.hits(records) if self._choice.has(hit[1])]

    def feed(self, records: bytes) -> list[list[LogLine]]:
        """Returns the groups of lines that this block completes."""
        hits = self.hits(records)
        if not self._context_lines:
            return [[line] for _, line in (reversed(hits) if self._backwards else hits) if self._count_hit()]
        by_record = dict(hits)
        for record in self._records(records, only_last=not hits and not self._context_after_count):
            if record in by_record and self._count_hit():
                while self._context_before:
                    self._select_context(self._context_before.popleft())
                line = LogLine()
                line.CopyFrom(by_record[record])  # identical records share one parsed line, so copy it
                self._select_line(line)
                self._context_after_count = self._context_lines
            elif self._context_after_count:
                self._context_after_count -= 1
                self._select_context(record)
            else:
                if not self._after_gap and len(self._context_before) == self._context_lines:
                    self._close_group()
                    self._after_gap = True
                self._context_before.append(record)
        size_bytes = sum(map(len, self._context_before))
        while size_bytes > CONTEXT_BYTES_MAX:
            size_bytes -= len(self._context_before.popleft())
            self._close_group()
            self._after_gap = True
        ready = self._ready_groups
        self._ready_groups = []
        return ready

    def rest(self) -> list[list[LogLine]]:
        self._close_group()
        ready = self._ready_groups
        self._ready_groups = []
        return ready

    def _count_hit(self) -> bool:
        """Counts a match, and returns whether it is selected."""
        if self._hits_to_skip:
            self._hits_to_skip -= 1
            return False
        self._hits_needed -= 1
        return self._hits_needed >= 0

    def _records(self, records: bytes, *, only_last: bool) -> list[bytes]:
        """Returns the requested records in search order.

        With `only_last`, it may return just the last `context_lines` + 1 of them.
        """
        if only_last:
            count = self._context_lines + 1
            edge = records.split(b"\n", count)[:-1] if self._backwards else records.rsplit(b"\n", count + 1)[1:-1]
            if len(edge) == count and all(map(self._choice.has_whole_record, edge)):
                return edge[::-1] if self._backwards else edge
        selected = list(filter(self._choice.has_whole_record, records.split(b"\n")))
        return selected[::-1] if self._backwards else selected

    def _select_context(self, record: bytes) -> None:
        if (line := log_format.parse(record)) is not None:
            line.context = True
            self._select_line(line)

    def _select_line(self, line: LogLine) -> None:
        if self._backwards:
            self._group.append(line)
            self._group_bytes += len(line.text) + log_format.STAMP_LENGTH
            if self._group_bytes > GROUP_BYTES_MAX:
                self._close_group()
        else:
            line.begins_group = self._after_gap
            self._ready_groups.append([line])
        self._after_gap = False

    def _close_group(self) -> None:
        if self._group:
            self._group[-1].begins_group = True
            self._ready_groups.append(self._group[::-1])
            self._group = []
            self._group_bytes = 0
