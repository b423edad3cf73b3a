"""Stores a voter's events in an SQLite file. Every method blocks and may raise sqlite3.Error or OSError.

An event's position is its store revision and its index within that revision. A span is a range of revisions, and the
covered spans are those whose events have all been written to the file.
"""

# ruff: noqa: S608  # conditions are constants of this file; values are always parameters

from __future__ import annotations

import sqlite3
from collections.abc import Sequence
from pathlib import Path

from google.protobuf.message import DecodeError

from daemon.monitoring.events.filter import EventFilter, EventPosition, Span, is_notable, search_text, tenant_of_event
from proto.objects_pb2 import Event
from raft.database import choose_locking_mode

PRUNED_TOGETHER_MAX = 5_000  # events
_SCHEMA = """
    pragma journal_mode = wal;
    pragma synchronous = normal;
    pragma journal_size_limit = 4194304;
    pragma cache_size = -512;
    pragma temp_store = memory;
    begin;
    create table if not exists events (
        revision integer, position integer, unix_ms integer, tenant text, app text, subject_id text,
        warning integer, notable integer, words text, content blob, primary key (revision, position)
    ) without rowid;
    create index if not exists by_time on events (unix_ms);
    create index if not exists by_tenant on events (tenant);
    create index if not exists by_app on events (app);
    create index if not exists by_subject on events (subject_id);
    create table if not exists covered (after integer, until integer);
    commit;
"""


def is_damage(error: Exception) -> bool:
    code = getattr(error, "sqlite_errorcode", 0) & 0xFF
    return isinstance(error, DecodeError) or code in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)


class EventFile:
    """Wraps the file, which it opens on first use. Only one thread may use it at a time."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._connection: sqlite3.Connection | None = None

    @property
    def _database(self) -> sqlite3.Connection:
        if self._connection is None:
            self.path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            if not self.path.exists():
                self.path.touch(0o600)
            connection = sqlite3.connect(self.path, timeout=1.0, check_same_thread=False)
            try:
                choose_locking_mode(connection, self.path)
                connection.executescript(_SCHEMA)
            except sqlite3.Error:
                connection.close()
                raise
            self._connection = connection
        return self._connection

    def close(self) -> None:
        connection = self._connection
        self._connection = None
        if connection is not None:
            connection.close()

    def set_aside(self) -> None:
        """Renames the file to *.damaged, so that the next use starts an empty one."""
        self.close()
        for suffix in ("-wal", "-shm"):
            Path(f"{self.path}{suffix}").unlink(missing_ok=True)
        self.path.replace(f"{self.path}.damaged")

    def covered(self) -> list[Span]:
        return self._database.execute("select after, until from covered order by after").fetchall()

    def write(self, events: Sequence[tuple[EventPosition, Event]], covered: Sequence[Span]) -> None:
        """Writes the events and the covered spans atomically. Existing events stay unchanged."""
        with self._database as database:
            database.executemany("insert or ignore into events values (?,?,?,?,?,?,?,?,?,?)", map(_columns, events))
            database.execute("delete from covered")
            database.executemany("insert into covered values (?, ?)", covered)

    def read(
        self, event_filter: EventFilter, start: EventPosition | None, count: int, newest_first: bool
    ) -> list[tuple[EventPosition, Event]]:
        """Returns the next events beyond `start`. A few of them may not match the filter. May raise DecodeError."""
        criteria: list[tuple[str, object]] = [
            ("instr(words, ?) = 1", event_filter.kind),
            ("app = ?", event_filter.app),
            ("subject_id = ?", event_filter.subject_id),
            # The unary plus keeps SQLite from using the index by_time, after which it would have to sort all matches.
            ("+unix_ms >= ?", event_filter.since_unix_ms),
            ("+unix_ms <= ?", max(event_filter.until_unix_ms, 0)),
            ("warning = ?", event_filter.warnings),
            ("notable = ?", event_filter.notable),
            *(("instr(words, ?)", word) for word in (event_filter.service.casefold(), *event_filter.terms)),
        ]
        if event_filter.since_unix_ms and (newest_first or start is None):
            first_revision_query = "select min(+revision) from events indexed by by_time where unix_ms >= ?"
            criteria.append((f"revision >= ({first_revision_query})", event_filter.since_unix_ms))
        conditions = ["1", *(condition for condition, value in criteria if value)]
        values = [value for _, value in criteria if value]
        if event_filter.tenants:
            conditions.append(f"tenant in ({','.join('?' * len(event_filter.tenants))})")
            values += event_filter.tenants
        if start is not None:
            conditions.append(f"(revision, position) {'<' if newest_first else '>'} (?, ?)")
            values += start
        order = "revision desc, position desc" if newest_first else "revision, position"
        return self._select(f"{' and '.join(conditions)} order by {order} limit ?", (*values, count))

    def read_span(self, span: Span, count: int) -> tuple[Span, list[tuple[EventPosition, Event]]]:
        """Returns the newest whole revisions of `span` that hold about `count` events, and those events."""
        span_condition = "revision > ? and revision <= ?"
        boundary_query = f"select revision from events where {span_condition} order by revision desc limit 1 offset ?"
        if (row := self._database.execute(boundary_query, (*span, count)).fetchone()) is not None:
            span = row[0] - 1, span[1]
        return span, self._select(span_condition, span)

    def size_bytes(self) -> tuple[int, int]:
        """Returns the bytes in use and the size of the whole file, which never shrinks."""
        pages, free, size = (
            self._database.execute(f"pragma {name}").fetchone()[0]
            for name in ("page_count", "freelist_count", "page_size")
        )
        return (pages - free) * size, pages * size

    def prune(self, before_unix_ms: int, bytes_max: int) -> None:
        """Deletes old events, and then the oldest events of the largest tenant until the file is within `bytes_max`.

        The cluster's own events count as one tenant.
        """
        while self._delete("unix_ms < ?", before_unix_ms, PRUNED_TOGETHER_MAX):
            pass
        while self.size_bytes()[0] > bytes_max:
            largest_tenant_query = "select tenant, count(*) from events group by tenant order by 2 desc limit 1"
            if (row := self._database.execute(largest_tenant_query).fetchone()) is None:
                return
            self._delete("tenant = ? order by revision, position", row[0], min(row[1] // 20 + 1, PRUNED_TOGETHER_MAX))

    def _delete(self, condition: str, value: object, count: int) -> int:
        query = f"select revision, position from events where {condition} limit ?"
        with self._database as database:
            rows = database.execute(query, (value, count)).fetchall()
            database.executemany("delete from events where revision = ? and position = ?", rows)
        return len(rows)

    def _select(self, condition: str, values: Sequence[object]) -> list[tuple[EventPosition, Event]]:
        rows = self._database.execute(f"select revision, position, content from events where {condition}", values)
        return [((revision, position), Event.FromString(content)) for revision, position, content in rows.fetchall()]


def _columns(positioned_event: tuple[EventPosition, Event]) -> tuple[object, ...]:
    position, event = positioned_event
    filter_columns = (
        event.unix_ms,
        tenant_of_event(event),
        event.app,
        event.subject_id,
        event.warning,
        is_notable(event),
    )
    return *position, *filter_columns, search_text(event), event.SerializeToString()
