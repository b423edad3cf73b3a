"""Decides which tasks push their tenant over its disk quota. Pure.

A tenant that is over its quota keeps its data and its tasks. Only a task that keeps growing is stopped.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

from daemon.agent.disk_guard.model import Amount, Location, LocationInfo, Verdict
from daemon.agent.disk_guard.pressure import active_writers, stop_for
from proto.disk_pb2 import DiskStop

GRACE_BYTES = 64 << 20  # that a task may still grow by; more than its logs take by default
REPORT_STEP_BYTES = 1 << 20


def bytes_by_tenant(sizes: Mapping[Location, Amount], places: Mapping[Location, LocationInfo]) -> Counter[str]:
    found: Counter[str] = Counter()
    for place, size in sizes.items():
        found[places[place].tenant] += size.bytes
    return found


def to_report(used: Mapping[str, int], reported: Mapping[str, int]) -> dict[str, int]:
    """Keeps each reported figure until it is off by 1 MiB and 1%, because every change is a write to the store."""
    found = {}
    for tenant, amount in used.items():
        before = reported.get(tenant, 0)
        found[tenant] = amount if abs(amount - before) >= max(REPORT_STEP_BYTES, before // 100) else before
    return {tenant: amount for tenant, amount in found.items() if amount}


class QuotaEnforcer:
    """Remembers the size that each location had when its tenant was last within its quota."""

    def __init__(self) -> None:
        self._allowed: dict[Location, int] = {}
        self._written: dict[str, int] = {}

    def verdicts(
        self,
        sizes: Mapping[Location, Amount],
        places: Mapping[Location, LocationInfo],
        written: Mapping[str, int],
        room: Mapping[str, int],
    ) -> list[Verdict]:
        """Returns the tasks to stop. `room` holds the bytes that each tenant with a quota may store on this host."""
        used = bytes_by_tenant(sizes, places)
        excess = Counter({tenant: used[tenant] - allowed for tenant, allowed in room.items()})
        by_task: dict[str, Counter[Location]] = {}
        before = self._allowed
        self._allowed = {}
        for place, size in sizes.items():
            owned = places[place]
            allowed = before.get(place, 0 if owned.began_empty else size.bytes)
            is_over = excess[owned.tenant] > 0
            # Without a writer it starts afresh, so that a task that is started again is judged by its own growth.
            self._allowed[place] = min(allowed, size.bytes) if is_over and owned.writers else size.bytes
            for task_id in active_writers(owned, self._written, written):
                by_task.setdefault(task_id, Counter())[place] = size.bytes - self._allowed[place]
        self._written = dict(written)
        found = []
        for task_id, growth in sorted(by_task.items()):
            ((place, _),) = growth.most_common(1)
            if (beyond := min(growth.total(), excess[places[place].tenant])) >= GRACE_BYTES:
                stop = stop_for(DiskStop.REASON_QUOTA, place, places[place], sizes[place])
                found.append(Verdict(task_id, stop, urgent=beyond >= 4 * GRACE_BYTES))
        return found
