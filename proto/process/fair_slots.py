"""A limit on concurrent work that groups share fairly."""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import AsyncIterator

import trio


class FairSlots:
    """A free slot goes to the waiting group that holds the fewest, and among those to each in turn. So a long queue of
    one group delays another by one piece of work at most."""

    def __init__(self, count: int) -> None:
        self._free = count
        self._held: Counter[str] = Counter()
        self._waiting: dict[str, dict[trio.Event, None]] = {}

    @contextlib.asynccontextmanager
    async def taken(self, group: str) -> AsyncIterator[None]:
        turn = trio.Event()
        self._waiting.setdefault(group, {})[turn] = None
        self._hand_out()
        try:
            await turn.wait()
            yield
        finally:
            if turn.is_set():
                self._free += 1
                self._held -= Counter([group])
            else:
                self._leave(group, turn)
            self._hand_out()

    def _hand_out(self) -> None:
        while self._free and self._waiting:
            group = min(self._waiting, key=self._held.__getitem__)
            turn = next(iter(self._waiting[group]))
            self._waiting[group] = self._waiting.pop(group)  # behind the others
            self._leave(group, turn)
            self._free -= 1
            self._held[group] += 1
            turn.set()

    def _leave(self, group: str, turn: trio.Event) -> None:
        del self._waiting[group][turn]
        if not self._waiting[group]:
            del self._waiting[group]
