"""Decides which tasks push their tenant over its disk quota. Pure.

A tenant that is over its quota keeps its data and its tasks. Only a task that keeps growing is stopped. A *location* is
a folder that tasks write to, or a task's open deleted files.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping

from daemon.agent.disk_guard.model import Amount, Location, LocationInfo, Verdict
from daemon.agent.disk_guard.pressure import active_writers, stop_for
from proto.disk_pb2 import DiskStop

GRACE_BYTES = 64 << 20  # how much a task may still grow over the quota; more than its logs take by default
REPORT_STEP_BYTES = 1 << 20


def bytes_by_tenant(sizes: Mapping[Location, Amount], locations: Mapping[Location, LocationInfo]) -> Counter[str]:
    totals: Counter[str] = Counter()
    for location, size in sizes.items():
        totals[locations[location].tenant] += size.bytes
    return totals


def to_report(used: Mapping[str, int], reported: Mapping[str, int]) -> dict[str, int]:
    """Returns the usage to report. A figure changes only if it is off by 1 MiB and 1%, to save writes to the store."""
    report = {}
    for tenant, amount in used.items():
        previous_bytes = reported.get(tenant, 0)
        report[tenant] = (
            amount if abs(amount - previous_bytes) >= max(REPORT_STEP_BYTES, previous_bytes // 100) else previous_bytes
        )
    return {tenant: amount for tenant, amount in report.items() if amount}


class QuotaEnforcer:
    """Remembers the size that each location had when its tenant was last within its quota."""

    def __init__(self) -> None:
        self._baseline_bytes: dict[Location, int] = {}
        self._written_by_task: dict[str, int] = {}

    def verdicts(
        self,
        sizes: Mapping[Location, Amount],
        locations: Mapping[Location, LocationInfo],
        written: Mapping[str, int],
        limits: Mapping[str, int],
    ) -> list[Verdict]:
        """Returns the tasks to stop.

        `written` holds the bytes that each task has written. `limits` holds the bytes that each tenant with a quota may
        store on this host.
        """
        used_by_tenant = bytes_by_tenant(sizes, locations)
        excess = Counter({tenant: used_by_tenant[tenant] - allowed_bytes for tenant, allowed_bytes in limits.items()})
        by_task: dict[str, Counter[Location]] = {}
        previous_baselines = self._baseline_bytes
        self._baseline_bytes = {}
        for location, size in sizes.items():
            info = locations[location]
            allowed_bytes = previous_baselines.get(location, 0 if info.began_empty else size.bytes)
            is_over = excess[info.tenant] > 0
            # A location without a writer gets a new baseline, so that a restarted task is charged only its own growth.
            self._baseline_bytes[location] = min(allowed_bytes, size.bytes) if is_over and info.writers else size.bytes
            for task_id in active_writers(info, self._written_by_task, written):
                by_task.setdefault(task_id, Counter())[location] = size.bytes - self._baseline_bytes[location]
        self._written_by_task = dict(written)
        verdicts = []
        for task_id, growth in sorted(by_task.items()):
            ((location, _),) = growth.most_common(1)
            if (overrun := min(growth.total(), excess[locations[location].tenant])) >= GRACE_BYTES:
                stop = stop_for(DiskStop.REASON_QUOTA, location, locations[location], sizes[location])
                verdicts.append(Verdict(task_id, stop, urgent=overrun >= 4 * GRACE_BYTES))
        return verdicts
