"""Keeps an ordered index of the audit records in a voter's store.

The index avoids iterating over the audit table, so the table can keep its records serialised (raft/table.py), which
takes a fraction of the memory.
"""

from __future__ import annotations

import sys
from bisect import bisect_right
from collections.abc import Callable, Iterable
from operator import attrgetter
from typing import NamedTuple, cast

from proto.audit_pb2 import AuditPage, AuditRecord
from proto.process.signals import Signal
from raft.store import ChangeBatch, Store

TABLE = "audit"
READ_MAX = 500  # records that are examined for one page
PAGE_RECORDS = 50  # exceeded only so that a page does not end in the middle of a transaction


class Entry(NamedTuple):
    """Holds the fields of a record that ordering and retention need."""

    revision: int
    unix_ms: int
    id: str
    size_bytes: int
    tenant: str
    allowed: bool
    actor: str


class AuditIndex:
    """Indexes the records in `entries`, a sorted list that is only appended to or replaced whole."""

    def __init__(self, store: Store) -> None:
        self.store = store
        self._revision = -1
        self._updated = Signal()
        self.entries: list[Entry] = []
        self.size_bytes = 0
        self.added = Signal()

    async def run(self) -> None:
        """Applies the store's changes to the index until cancelled."""
        async with self.store.watch() as batches:
            self._apply(ChangeBatch(self.store.revision, resync=True))
            async for batch in batches:
                self._apply(batch)

    async def catch_up(self) -> None:
        """Waits until the index has reached the store's current revision."""
        revision = self.store.revision
        while self._revision < revision:
            await self._updated.next.wait()

    def has_more(self, revision: int) -> bool:
        return bool(self.entries) and self.entries[-1].revision > revision

    def page(self, after_revision: int, predicate: Callable[[AuditRecord], bool]) -> AuditPage:
        """Returns the next records. The work is bounded, so a page may be empty although more follow."""
        page = AuditPage(revision=after_revision)
        first_position = bisect_right(self.entries, after_revision, key=attrgetter("revision"))
        for position in range(first_position, len(self.entries)):
            entry = self.entries[position]
            if entry.revision > page.revision and (
                position - first_position >= READ_MAX or len(page.records) >= PAGE_RECORDS
            ):
                break
            page.revision = entry.revision
            record = self.store.get(AuditRecord, entry.id)
            if record is not None and predicate(record):
                page.records.append(record)
        return page

    def _apply(self, batch: ChangeBatch) -> None:
        if batch.resync:
            records = self.store.table(AuditRecord).held()  # each record is either serialised or parsed
            self.entries = []
            self.size_bytes = 0
            self._append(AuditRecord.FromString(entry) if isinstance(entry, bytes) else entry for entry in records)
            self._revision = self.store.revision
        elif batch.revision > self._revision:
            changes = [change for change in batch.changes if change.table == TABLE]
            if removed_ids := {change.id for change in changes if change.after is None}:
                self.entries = [entry for entry in self.entries if entry.id not in removed_ids]
                self.size_bytes = sum(entry.size_bytes for entry in self.entries)
            self._append(cast(AuditRecord, change.after) for change in changes if change.after is not None)
            self._revision = batch.revision
        self._updated.set()

    def _append(self, records: Iterable[AuditRecord]) -> None:
        if new_entries := sorted(map(_entry, records)):
            self.entries += new_entries
            self.size_bytes += sum(entry.size_bytes for entry in new_entries)
            self.added.set()


def _entry(record: AuditRecord) -> Entry:
    meta = record.meta
    allowed = record.outcome == AuditRecord.OUTCOME_ALLOWED
    tenant = sys.intern(meta.tenant)
    actor = sys.intern(record.actor)
    return Entry(meta.version, record.unix_ms, meta.id, record.ByteSize(), tenant, allowed, actor)
