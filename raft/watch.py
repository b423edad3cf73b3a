"""Delivers a store's changes in ordered batches.

A reader that falls too far behind gets a "resync": a batch that tells it to read the whole store again. The store's
"revision" is the log index of its latest change.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from types import TracebackType

import trio
from google.protobuf.message import Message


@dataclass(slots=True)  # not frozen: that would triple the cost for every object written
class Change:
    """Holds an object before and after a write, with None if it is absent. Never modify the objects."""

    table: str
    id: str
    before: Message | None
    after: Message | None
    unix_ms: int = field(default=0, compare=False)  # when it was proposed
    content: bytes = field(default=b"", compare=False, repr=False)  # `after` serialised, by `Store.apply`
    actor: str = field(default="", compare=False)  # who made the transaction
    # Keeps a TaskRevision (the spec that tasks share) alive, since tasks in earlier changes may still refer to it.
    held: object = field(default=None, compare=False, repr=False)


@dataclass(slots=True)
class ChangeBatch:
    """Holds the changes up to `revision`. With `resync` it is empty, and the reader must reread the store."""

    revision: int
    changes: Sequence[Change] = field(default_factory=tuple)
    resync: bool = False


class Subscription:
    """Queues changes for one watcher: `async with store.watch() as batches: async for batch in batches:`.

    It holds at most `changes_max` changes. Beyond that, the queue is dropped and the next batch is a resync. Iteration
    never ends by itself. It belongs to the trio loop of its reader.
    """

    def __init__(self, forget: Callable[[Subscription], None], changes_max: int) -> None:
        self._unsubscribe = forget
        self._changes_max = changes_max
        self._batches: deque[ChangeBatch] = deque()
        self._change_count = 0
        self._readers = trio.lowlevel.ParkingLot()

    async def __aenter__(self) -> Subscription:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.close()

    def __aiter__(self) -> Subscription:
        return self

    async def __anext__(self) -> ChangeBatch:
        while not self._batches:
            await self._readers.park()
        await trio.lowlevel.checkpoint_if_cancelled()
        batch = self._batches.popleft()
        self._change_count -= len(batch.changes)
        return batch

    async def gathered(self, changes_max: int) -> ChangeBatch:
        """Waits for the next batch, and merges queued ones into it until it has `changes_max` changes."""
        batch = await anext(self)
        if batch.resync:
            return batch
        changes = list(batch.changes)
        while self._batches and len(changes) < changes_max:  # a resync is always alone
            batch = self._batches.popleft()
            self._change_count -= len(batch.changes)
            changes += batch.changes
        return ChangeBatch(batch.revision, changes)

    def take(self) -> ChangeBatch:
        """Removes and returns all queued changes without waiting. The revision is 0 if there are none."""
        batches = self._batches
        self._batches = deque()
        self._change_count = 0
        changes = [change for batch in batches for change in batch.changes]
        return ChangeBatch(batches[-1].revision, changes, batches[0].resync) if batches else ChangeBatch(0)

    def close(self) -> None:
        """Ends the watch; safe to repeat."""
        self._unsubscribe(self)
        self._batches.clear()

    def publish(self, batch: ChangeBatch) -> None:
        """Queues a batch. The store calls this for every batch, in order."""
        if self._batches and self._batches[0].resync:
            # The reader will reread everything anyway, so only update the revision.
            self._batches[0] = ChangeBatch(batch.revision, resync=True)
        elif batch.resync or self._change_count + len(batch.changes) > self._changes_max:
            self._batches.clear()
            self._change_count = 0
            self._batches.append(ChangeBatch(batch.revision, resync=True))
        else:
            self._batches.append(batch)
            self._change_count += len(batch.changes)
        if self._readers:
            self._readers.unpark_all()
