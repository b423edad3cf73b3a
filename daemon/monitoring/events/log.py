"""Keeps the newest events in memory for consumers within the daemon. archive.py adds them."""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Iterable
from itertools import islice, takewhile

from daemon.state.history import owner_of_event
from proto import objects_pb2 as objects
from proto.process.signals import Signal
from raft.schema import Owner

EVENTS_MAX = 10_000


class EventQueue:
    """Queues events. When full, it drops the oldest event of the tenant that has the most events queued.

    The cluster's own events count as one tenant.
    """

    def __init__(self, events_max: int) -> None:
        self._events_max = events_max
        self._by_tenant: dict[str | None, deque[tuple[int, objects.Event]]] = {}  # each event with its position
        self._length = 0
        self._position = 0  # of the newest event

    def __len__(self) -> int:
        return self._length

    def extend(self, events: Iterable[objects.Event]) -> None:
        for event in events:
            self._position += 1
            self._length += 1
            tenant = event.tenant if owner_of_event(event) is Owner.TENANT else None
            self._by_tenant.setdefault(tenant, deque()).append((self._position, event))
            if self._length > self._events_max:
                self._pop(max(self._by_tenant, key=lambda tenant_name: len(self._by_tenant[tenant_name])))

    def after(self, position: int) -> tuple[list[objects.Event], int]:
        """Returns the events after `position`, and the new position. Position 0 precedes all events."""
        new_entries = (
            event
            for queue in self._by_tenant.values()
            for event in takewhile(lambda entry: entry[0] > position, reversed(queue))
        )
        return [event for _, event in sorted(new_entries)], self._position

    def take(self, count_max: int) -> list[objects.Event]:
        """Removes the oldest events and returns them."""
        oldest = heapq.merge(
            *([(position, name) for position, _ in islice(queue, count_max)] for name, queue in self._by_tenant.items())
        )
        return [self._pop(name) for _, name in islice(oldest, count_max)]

    def _pop(self, tenant: str | None) -> objects.Event:
        _, event = self._by_tenant[tenant].popleft()
        if not self._by_tenant[tenant]:
            del self._by_tenant[tenant]
        self._length -= 1
        return event


class EventLog:
    """Holds recent events. Each reader remembers its position, and notices dropped events by a jump in it."""

    def __init__(self) -> None:
        self._events = EventQueue(EVENTS_MAX)
        self.changed = Signal()

    def add(self, events: list[objects.Event]) -> None:
        """Appends events and wakes the waiters of `changed`."""
        if not events:
            return
        self._events.extend(events)
        self.changed.set()

    def after(self, position: int) -> tuple[list[objects.Event], int]:
        """Returns the events after `position`, and the new position."""
        return self._events.after(position)
