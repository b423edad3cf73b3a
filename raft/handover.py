"""Passes changes, answers and status from the Raft thread to the main thread, in order.

The Raft thread calls `ship` after iterations of its loop, and one callback in the main thread takes all that is queued.
Objects are immutable and shared. If the main thread falls behind, one copy of the store's tables replaces the queued
changes, which bounds the queue.

The main thread has its own copy of the store. `Store.take_over` replaces its tables, and `Store.absorb` applies changes
to them.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

import trio

from raft.errors import NotServed
from raft.requests import Answer, Outcome
from raft.store import Store
from raft.table import Table
from raft.watch import ChangeBatch


class Ticket:
    """Holds the answer to one request in the main thread.

    `late` is the error that becomes the answer if there is none by `deadline` (on trio's clock).
    """

    __slots__ = ("answered", "deadline", "late", "outcome")

    def __init__(self, deadline: float, late: NotServed) -> None:
        self.deadline = deadline
        self.late = late
        self.outcome: Outcome = None
        self.answered = trio.Event()


@dataclass
class _PendingChanges:
    full_copy: tuple[int, list[Table[Any]]] | None = None  # (revision, all tables), applied before the batches
    batches: list[ChangeBatch] = field(default_factory=list)
    change_count: int = 0
    answers: list[Answer] = field(default_factory=list)


class Handover:
    """Queues results for the main thread, which must create it. Only `ship` runs in the Raft thread."""

    def __init__(self, store: Store, changes_max: int, notify: Callable[[], None]) -> None:
        self._store = store
        self._changes_max = changes_max
        self._notify = notify
        self._token = trio.lowlevel.current_trio_token()
        self._lock = threading.Lock()
        self._pending: _PendingChanges | None = None

    def ship(
        self, source: Store, batches: Sequence[ChangeBatch], answers: Sequence[Answer], whole: bool = False
    ) -> None:
        """Queues changes and answers. With `whole`, queues a copy of all tables of `source` instead of the changes."""
        with self._lock:
            was_empty = self._pending is None
            pending_changes = self._pending = self._pending or _PendingChanges()
            added_count = sum(len(batch.changes) for batch in batches)
            if whole or pending_changes.change_count + added_count > self._changes_max:
                pending_changes.full_copy = (source.revision, source.tables())
                pending_changes.batches.clear()
                pending_changes.change_count = 0
            else:
                pending_changes.batches.extend(batches)
                pending_changes.change_count += added_count
            pending_changes.answers.extend(answers)
        if was_empty:
            try:
                self._token.run_sync_soon(self._deliver)
            except trio.RunFinishedError:
                return  # the main loop has ended, so nobody waits for the results

    def _deliver(self) -> None:
        with self._lock:
            pending_changes = self._pending
            self._pending = None
        if pending_changes is None:
            return
        if pending_changes.full_copy is not None:
            revision, tables = pending_changes.full_copy
            self._store.take_over(tables, (), revision)
        for batch in pending_changes.batches:
            self._store.absorb(batch.changes, batch.revision)
        for ticket, outcome in pending_changes.answers:
            assert isinstance(ticket, Ticket)
            ticket.outcome = outcome
            ticket.answered.set()
        self._notify()
