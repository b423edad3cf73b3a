"""Keeps the last weeks of events on a voter's disk, outside Raft.

Every voter derives the same events from the same revision of the store. Each records the spans (ranges) of revisions
that it has seen. A span that it has missed is a gap, whose events it fetches from other voters (gaps.py).
"""

from __future__ import annotations

import contextlib
import logging
import os
import sqlite3
from collections import deque
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, TypeVar

import trio
from google.protobuf.message import DecodeError

from daemon.monitoring.events.database import EventFile, is_damage
from daemon.monitoring.events.filter import EventFilter, EventPosition, Span, gaps, merge_spans, newest_overlap
from daemon.monitoring.events.log import EventLog
from daemon.monitoring.events.plan import events_of
from daemon.node.errors import Kind, Refused
from proto.objects_pb2 import Event
from proto.process import clock
from proto.process.signals import Signal
from raft.store import Store

logger = logging.getLogger(__name__)
T = TypeVar("T")
PositionedEvent = tuple[EventPosition, Event]

FILE_NAME = "events.sqlite"
AGE_MS_MAX = 30 * 86_400_000
BYTES_MAX = 256 << 20
BYTES_MIN = 4 << 20  # this much is kept however full the disk is
FREE_BYTES_MIN = 512 << 20  # with less free disk space, the file stops growing: Raft needs the space more
UNWRITTEN_MAX = 20_000  # events that may wait in memory; beyond that, the oldest are dropped and become a gap
WRITE_INTERVAL_S = 0.05
RETRY_S = 10.0
FILL_WAIT_S_MAX = 3.0  # how long a reader waits for gaps to be filled


class EventArchive:
    """Archives the store's events.

    It starts watching the store as soon as it is constructed, so that a starting daemon misses few events.
    """

    READ_MAX = 1_000  # events per read

    def __init__(self, store: Store, log: EventLog, folder: Path, statvfs: Callable[[Any], os.statvfs_result]) -> None:
        self._store = store
        self._log = log
        self._statvfs = statvfs
        self._file = EventFile(folder / FILE_NAME)
        self._lock = trio.Lock()
        self._batches = store.watch()
        self._covered_spans: list[Span] | None = None  # the revisions that the file covers; None until it has been read
        self._unwritten: deque[tuple[Span, list[PositionedEvent]]] = deque()
        self._unwritten_count = 0
        self._failing = False
        self.revision = store.revision  # the last store revision that the archive has processed
        self.changed = Signal()
        self.gap_opened = trio.Event()
        self.backfill_tried = trio.Event()  # the other voters were asked since the last gap opened

    async def follow(self) -> None:
        """Derives events from the store's changes until cancelled."""
        async for batch in self._batches:
            span = (self.revision, batch.revision)
            self.revision = batch.revision
            if batch.resync:
                self._open_gap()
            else:
                events = events_of(batch)
                self._enqueue(span, [((batch.revision, position), event) for position, event in enumerate(events)])
                self._log.add(events)
            self.changed.set()

    async def write(self) -> None:
        """Writes pending events to the file until cancelled, and once more after that."""
        try:
            while True:
                while not self._unwritten_count:
                    await self.changed.next.wait()
                await trio.sleep(WRITE_INTERVAL_S if await self._flush() else RETRY_S)
        finally:
            with trio.move_on_after(RETRY_S, shield=True):
                await self._flush()
                with contextlib.suppress(Refused):
                    await self._run_in_thread(self._file.close)

    async def catch_up(self) -> None:
        """Waits until it has the events up to the store's current revision, or FILL_WAIT_S_MAX has passed."""
        revision = self._store.revision
        with trio.move_on_after(FILL_WAIT_S_MAX):
            while self.revision < revision:
                await self.changed.next.wait()
            await self.backfill_tried.wait()

    async def read(
        self, event_filter: EventFilter, start: EventPosition | None, count: int, newest_first: bool = False
    ) -> tuple[list[PositionedEvent], EventPosition | None]:
        """Returns a batch of events beyond `start`, and the position to continue from (None at the end).

        If the file is unusable, it returns only the events in memory.
        """
        count = min(count, self.READ_MAX)
        sign = -1 if newest_first else 1
        by_position = {
            position: event
            for _, events in self._unwritten
            for position, event in events
            if start is None or (position < start if newest_first else position > start)
        }
        with contextlib.suppress(Refused):
            by_position.update(await self._run_in_thread(self._file.read, event_filter, start, count, newest_first))
        positions = sorted(by_position)[::sign][:count]
        events = [
            (position, by_position[position]) for position in positions if event_filter.matches(by_position[position])
        ]
        return events, positions[-1] if len(positions) == count else None

    # ---- between voters -------------------------------------------------------------------------------

    async def gaps(self) -> list[Span]:
        """Returns the revision spans whose events are missing. Raises Refused."""
        await self._run_in_thread(self._load)
        return gaps(merge_spans([*(self._covered_spans or ()), *(span for span, _ in self._unwritten)]), self.revision)

    async def newest_of(self, wanted: Sequence[Span]) -> tuple[Span, list[PositionedEvent]] | None:
        """Returns the newest part of these revisions that the file has, with its events. Raises Refused."""
        if not self._failing:
            await self._flush()

        def read() -> tuple[Span, list[PositionedEvent]] | None:
            span = newest_overlap(merge_spans(wanted), self._load())
            return span and self._file.read_span(span, self.READ_MAX)

        return await self._run_in_thread(read)

    async def add(self, span: Span, events: Sequence[PositionedEvent]) -> None:
        """Stores `events`, which must be all events of these revisions. Raises Refused."""
        await self._run_in_thread(self._store_events, [span], events, clock.unix_ms())

    # ---- the file -------------------------------------------------------------------------------------

    def _enqueue(self, span: Span, events: list[PositionedEvent]) -> None:
        if not events and self._unwritten and self._unwritten[-1][0][1] == span[0]:
            last_span, events_before = self._unwritten.pop()
            self._unwritten.append(((last_span[0], span[1]), events_before))
            return
        self._unwritten.append((span, events))
        self._unwritten_count += len(events)
        while self._unwritten_count > UNWRITTEN_MAX:
            self._unwritten_count -= len(self._unwritten.popleft()[1])
            self.gap_opened.set()

    def _open_gap(self) -> None:
        self.gap_opened.set()
        if self.backfill_tried.is_set():
            self.backfill_tried = trio.Event()

    async def _flush(self) -> bool:
        if not (pending := list(self._unwritten)):
            return True
        events = [event for _, events in pending for event in events]
        try:
            await self._run_in_thread(self._store_events, [span for span, _ in pending], events, clock.unix_ms())
        except Refused:
            return False
        if self._failing:
            self._failing = False
            logger.info("events are written to %s again", self._file.path)
        written_spans = {span for span, _ in pending}
        while self._unwritten and self._unwritten[0][0] in written_spans:
            self._unwritten_count -= len(self._unwritten.popleft()[1])
        return True

    def _load(self) -> list[Span]:
        if self._covered_spans is None:
            self._covered_spans = self._file.covered()
        return self._covered_spans

    def _store_events(self, spans: Sequence[Span], events: Sequence[PositionedEvent], now_unix_ms: int) -> None:
        covered = merge_spans([*self._load(), *spans])
        # Either clock may be wrong: this host's, or the leader's, which set the events' times.
        newest_unix_ms = min(now_unix_ms, max((event.unix_ms for _, event in events), default=0))
        disk = self._statvfs(self._file.path.parent)
        bytes_max = BYTES_MAX
        if disk.f_bavail * disk.f_frsize < FREE_BYTES_MIN:
            bytes_max = min(bytes_max, max(BYTES_MIN, self._file.size_bytes()[1] - (1 << 20)))
        self._file.prune(newest_unix_ms - AGE_MS_MAX, bytes_max)
        self._file.write(events, covered)
        self._covered_spans = covered

    async def _run_in_thread(self, work: Callable[..., T], *arguments: Any) -> T:
        """Runs `work` in a thread, and raises Refused if the file is unusable.

        A damaged file is replaced with an empty one, so that all revisions become a gap.
        """
        async with self._lock:
            try:
                return await trio.to_thread.run_sync(work, *arguments)
            except (sqlite3.Error, OSError, DecodeError) as error:
                if is_damage(error):
                    logger.warning("%s is damaged (%s); beginning a new one", self._file.path, error)
                    with contextlib.suppress(sqlite3.Error, OSError):
                        await trio.to_thread.run_sync(self._file.set_aside)
                    self._covered_spans = None
                    self._open_gap()
                elif not self._failing:
                    self._failing = True
                    logger.warning("%s cannot be used (%s); new events stay in memory", self._file.path, error)
                raise Refused("this host cannot use its file of events", Kind.UNAVAILABLE) from error
