"""Provides a semaphore whose permits ("slots") are shared fairly between groups of callers."""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import AsyncIterator

import trio


class FairSlots:
    """Gives each free slot to the waiting group that holds the fewest slots, and breaks ties round-robin.

    So one group's long queue delays another group by at most one piece of work.
    """

    def __init__(self, count: int) -> None:
        self._free_count = count
        self._used_slots: Counter[str] = Counter()
        self._waiting: dict[str, dict[trio.Event, None]] = {}

    @contextlib.asynccontextmanager
    async def taken(self, group: str) -> AsyncIterator[None]:
        """Waits for a slot, and holds it during the block."""
        slot_granted = trio.Event()
        self._waiting.setdefault(group, {})[slot_granted] = None
        self._assign_slots()
        try:
            await slot_granted.wait()
            yield
        finally:
            if slot_granted.is_set():
                self._free_count += 1
                self._used_slots -= Counter([group])
            else:
                self._dequeue(group, slot_granted)
            self._assign_slots()

    def _assign_slots(self) -> None:
        while self._free_count and self._waiting:
            group = min(self._waiting, key=self._used_slots.__getitem__)
            slot_granted = next(iter(self._waiting[group]))
            self._waiting[group] = self._waiting.pop(group)  # moves the group to the back
            self._dequeue(group, slot_granted)
            self._free_count -= 1
            self._used_slots[group] += 1
            slot_granted.set()

    def _dequeue(self, group: str, slot_granted: trio.Event) -> None:
        del self._waiting[group][slot_granted]
        if not self._waiting[group]:
            del self._waiting[group]
