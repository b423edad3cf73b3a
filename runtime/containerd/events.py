"""Distributes containerd's events. A subscriber that falls behind gets RESYNC, and must list the containers again."""

from __future__ import annotations

from collections.abc import AsyncIterator
from weakref import WeakSet

import trio

from proto import containerd_pb2 as api
from runtime.model import ContainerEvent, EventKind

QUEUE_EVENTS_MAX = 256


def decode(envelope: api.Envelope) -> ContainerEvent | None:
    """Decodes an exit or OOM event. Returns None for anything else, including exits of exec processes."""
    if envelope.topic == "/tasks/exit":
        task_exit = api.TaskExit.FromString(envelope.event.value)
        if task_exit.id and task_exit.id != task_exit.container_id:
            return None
        unix_ms = task_exit.exited_at.ToMilliseconds()
        return ContainerEvent(EventKind.EXIT, task_exit.container_id, task_exit.exit_status, unix_ms)
    if envelope.topic == "/tasks/oom":
        task_oom = api.TaskOOM.FromString(envelope.event.value)
        return ContainerEvent(EventKind.OOM, task_oom.container_id, 0, envelope.timestamp.ToMilliseconds())
    return None


class Subscription:
    """Iterates over events, starting with RESYNC. A queue that overflows is replaced by another RESYNC."""

    def __init__(self) -> None:
        self._queue: list[ContainerEvent] = [ContainerEvent(EventKind.RESYNC)]
        self._has_events = trio.Event()
        self._has_events.set()

    def push(self, event: ContainerEvent) -> None:
        if len(self._queue) >= QUEUE_EVENTS_MAX or event.kind is EventKind.RESYNC:
            self._queue = [ContainerEvent(EventKind.RESYNC)]
        else:
            self._queue.append(event)
        self._has_events.set()

    def __aiter__(self) -> AsyncIterator[ContainerEvent]:
        return self

    async def __anext__(self) -> ContainerEvent:
        while not self._queue:
            self._has_events = trio.Event()
            await self._has_events.wait()
        await trio.lowlevel.checkpoint_if_cancelled()
        return self._queue.pop(0)


class EventBroadcaster:
    """Broadcasts events. Subscriptions are held weakly, so dropping one unsubscribes it."""

    def __init__(self) -> None:
        self._subscriptions: WeakSet[Subscription] = WeakSet()

    def subscribe(self) -> Subscription:
        subscription = Subscription()
        self._subscriptions.add(subscription)
        return subscription

    def push(self, event: ContainerEvent) -> None:
        for subscription in list(self._subscriptions):
            subscription.push(event)
