"""Searches one task's log files in short steps. Methods block and run in threads.

A *record* is one line of a log file, and a *hit* is a line that matches. A *group* is a run of result lines that belong
together: hits with their context lines.
"""

from __future__ import annotations

import math
import time
from collections.abc import Generator, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from proto.host_pb2 import LogLine
from runtime.logs import blocks
from runtime.logs import format as log_format
from runtime.logs.choice import LogChoice
from runtime.logs.finder import Finder
from runtime.logs.reader import LogReader, Position
from runtime.logs.selection import Selection
from runtime.logs.snapshot import Snapshot

STEP_S = 0.03  # CPU time before yielding to other searches and to cancellation
STEP_LINES = 500

Groups = list[list[LogLine]]


@dataclass
class Step:
    groups: Groups = field(default_factory=list)
    scanned_unix_ns: int = 0  # the time that the search has reached, or 0 if not known yet
    at_end: bool = False  # the search reached the current end, but the log may still grow
    busy_s: float = 0.0


class Scan:
    """Runs one search over one log. `choice` limits the period, the stream and the number of hits."""

    def __init__(self, folder: Path, choice: LogChoice, finder: Finder, follow: bool) -> None:
        self._folder = folder
        self._choice = choice
        self._finder = finder
        self._follow = follow
        self._selection = Selection(finder, choice)
        self._joiner = blocks.ForwardJoiner()
        self._scanned_unix_ns = 0
        self._work = self._backwards() if finder.search.newest_first else self._forwards()

    def step(self) -> Step:
        """Searches until it reaches STEP_S, STEP_LINES or the end. Raises OSError."""
        step = Step()
        start_s = time.thread_time()
        lines = 0
        while step.busy_s < STEP_S and lines < STEP_LINES and not step.at_end:
            groups = next(self._work, None)
            step.at_end = groups is None
            step.groups += groups or []
            lines += sum(map(len, groups or []))
            step.busy_s = time.thread_time() - start_s
        step.scanned_unix_ns = self._scanned_unix_ns
        return step

    def rest(self) -> Groups:
        """Flushes the remaining results, including those in unfinished lines."""
        return self._selection.feed(self._joiner.rest()) + self._selection.rest()

    def close(self) -> None:
        """Closes the files."""
        self._work.close()

    def _backwards(self) -> Generator[Groups | None, None, None]:
        tail_lines = self._choice.tail_lines
        self._selection = Selection(self._finder, self._choice, wanted=tail_lines if tail_lines >= 0 else math.inf)
        for block in blocks.newest_first(self._folder, Snapshot(self._folder), self._choice.since_unix_ms):
            if self._selection.is_complete:
                return
            records = self._if_in_period(blocks.join_split_lines(block.records))
            self._record_progress(block.records)
            yield self._selection.feed(records)

    def _forwards(self) -> Generator[Groups | None, None, None]:
        """Yields the results of each batch, or None at the log's current end."""
        snapshot = Snapshot(self._folder)
        start = None
        if self._finder.search.pattern is not None and self._choice.tail_lines >= 0:
            start = Position(0, 0)
            for start in self._before_last_hits(snapshot):  # noqa: B007
                yield []
        reader = LogReader(self._folder, self._choice, self._follow, snapshot, start)
        while True:
            if (records := reader.read_records()) is None:
                yield None
                continue
            self._record_progress(records[records.rfind(b"\n", 0, -1) + 1 :])
            yield self._selection.feed(self._if_in_period(self._joiner.feed(records)))

    def _before_last_hits(self, snapshot: Snapshot) -> Iterator[Position]:
        """Scans backwards until it has passed enough matches. The last position yielded is where reading starts."""
        hits = 0
        context_count = 0  # lines before the block of the oldest hit so far
        start = Position(0, 0)
        for block in blocks.newest_first(self._folder, snapshot, self._choice.since_unix_ms):
            records = self._if_in_period(blocks.join_split_lines(block.records))
            block_hits = len(self._selection.hits(records))
            is_needed = start == Position(0, 0) or (block_hits and hits < self._choice.tail_lines)
            lacks_context = context_count < self._finder.search.context_lines
            if is_needed or lacks_context:
                start = block.start
                self._joiner = blocks.ForwardJoiner(block.lead)
                hits += block_hits
                block_lines = 0 if is_needed else sum(map(self._choice.has_whole_record, records.split(b"\n")))
                context_count = 0 if is_needed else context_count + block_lines
            elif hits >= self._choice.tail_lines:
                break
            yield start
        self._selection = Selection(self._finder, self._choice, skipped=max(0, hits - self._choice.tail_lines))

    def _if_in_period(self, records: bytes) -> bytes:
        """Returns the block, or b"" if it lies entirely outside the requested period."""
        if not (self._choice.since_unix_ms or self._choice.until_unix_ms):
            return records
        last = records.rfind(b"\n", 0, -1) + 1
        sides = {self._choice.side_of(records[offset : offset + log_format.STAMP_LENGTH]) for offset in (0, last)}
        return b"" if sides in ({-1}, {1}) and not blocks.may_have_parts(records) else records

    def _record_progress(self, records: bytes) -> None:
        """Records the first record's time as the search's progress."""
        if (line := log_format.parse(records[: log_format.STREAM_AT + 5])) is not None:
            self._scanned_unix_ns = line.unix_ns
