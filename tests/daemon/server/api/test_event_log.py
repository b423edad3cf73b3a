"""The bounded queue of events."""

from __future__ import annotations

from daemon.monitoring.events.log import EventQueue
from proto.objects_pb2 import Event


def test_a_flood_of_one_tenant_drops_only_its_own_events() -> None:
    queue = EventQueue(10)
    quiet = [Event(kind="node", tenant="default", subject="host-1"), Event(kind="task", tenant="blue")]
    flood = [Event(kind="task", tenant="default", revision=number) for number in range(100)]
    queue.extend([quiet[0], *flood[:50], quiet[1], *flood[50:]])
    assert queue.after(0) == ([*quiet, *flood[-8:]], 102)
    assert queue.after(100)[0] == flood[-2:]
    assert queue.take(3) == [*quiet, flood[-8]]
    assert len(queue) == 7
