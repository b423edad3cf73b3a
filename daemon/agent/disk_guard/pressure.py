"""Decides which tasks are about to fill a file system, and how often to poll it. Pure.

The *growth window* is the most recent period in which usage grew by as much as is free now, and by at least
`min_growth`. Only growth in that window counts against a task, not its total size or the data that it overwrites.
If tasks caused less than half of that growth, no task is stopped.
Tasks are stopped as late as is safe for the rate at which they grow.

A *resource* is bytes or inodes. A *location* is a folder that tasks write to, or a task's open deleted files. A
`Snapshot` is a measurement of all locations at one moment.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

from daemon.agent.disk_guard.model import (
    BYTES,
    NOTHING,
    RESOURCES,
    Amount,
    DiskUsage,
    Location,
    LocationInfo,
    Snapshot,
    Verdict,
)
from proto.disk_pb2 import DiskStop

MIN_GROWTH_CAP = Amount(192 << 20, 50_000)  # `min_growth` is a 16th of the file system, capped at this
# A 10th of the file system, capped at this, stays free however slowly a task grows.
FLOOR_MAX = Amount(512 << 20, 100_000)
REACTION_S = 2.0  # this many seconds of growth are kept free too, up to a fifth of the file system in all
HORIZON_S = 600.0  # a task that needs longer to fill the free space is not stopped; the `disk-filling` alert covers it
URGENT_S = 30.0  # a task that would fill the free space sooner gets no grace period
RATE_MAX = Amount(4 << 30, 200_000)  # per second; the file system is polled before this rate could fill it
POLL_S_MIN = 0.05
STEPS = 8  # locations are measured again when 1/STEPS of the free space has been used
SNAPSHOTS_MAX = 16  # kept for each resource; more than the steps that a growth window can span
SHARED_WRITE_BYTES_MIN = 16 << 20  # smaller writes do not show which task made a shared volume grow


def min_growth(usage: DiskUsage, resource: int) -> int:
    """Returns the least growth for which a task is stopped."""
    return min(usage.size[resource] // 16, MIN_GROWTH_CAP[resource])


def step(usage: DiskUsage) -> Amount:
    """Returns the change in usage after which locations are measured again; 0 for a resource that is not counted."""
    return Amount(*(max(usage.free[resource] // STEPS, min_growth(usage, resource) // 4) for resource in RESOURCES))


def has_moved(before: DiskUsage, now: DiskUsage, by: Amount) -> bool:
    """Returns whether the usage of any resource has changed by at least `by`, in either direction."""
    return any(0 < by[resource] <= abs(now.used[resource] - before.used[resource]) for resource in RESOURCES)


def poll_s(usage: DiskUsage) -> float:
    """Returns how long the file system may go without a poll."""
    return max(
        POLL_S_MIN,
        min(
            (usage.free[resource] / RATE_MAX[resource] for resource in _limited_resources(usage)), default=float("inf")
        ),
    )


def is_tight(usage: DiskUsage) -> bool:
    """Returns whether a task could be stopped at this usage, in which case measuring must not be throttled."""
    return any(
        usage.free[resource] < _margin(usage, resource, RATE_MAX[resource]) for resource in _limited_resources(usage)
    )


def with_snapshot(
    history: Sequence[Snapshot], new: Snapshot, locations: Mapping[Location, LocationInfo]
) -> list[Snapshot]:
    """Returns the history with a new snapshot.

    A location's first measurement is its baseline, unless it began empty. Growth does not count while no task can write
    there, as during a restore.
    """
    if not history:
        return [new]
    last_sizes = history[-1].sizes
    baselines = {}
    for location, size in new.sizes.items():
        info = locations[location]
        if not info.writers and size != history[0].sizes.get(location):
            baselines[location] = size
        elif location not in last_sizes:
            baselines[location] = NOTHING if info.began_empty else size
    start_ids = {
        id(snapshot) for resource in _limited_resources(new.usage) for snapshot in _window_starts(history, resource)
    }
    retained_snapshots = [snapshot for snapshot in history if id(snapshot) in start_ids]
    if baselines:
        other_locations = [location for location in new.sizes if location not in baselines]
        retained_snapshots = [
            replace(old, sizes={location: old.sizes[location] for location in other_locations} | baselines)
            for old in retained_snapshots
        ]
    return [*retained_snapshots, new]


def _window_starts(history: Sequence[Snapshot], resource: int) -> list[Snapshot]:
    """Returns the snapshots at which a growth window can begin: they are a `step` apart, and each has less usage than
    all later ones. Thus neither frequent measurements nor fluctuating usage evict older history."""
    starts: list[Snapshot] = []
    for snapshot in history:
        used = snapshot.usage.used[resource]
        while starts and starts[-1].usage.used[resource] >= used:
            starts.pop()
        if not starts or used - starts[-1].usage.used[resource] >= step(starts[-1].usage)[resource]:
            starts.append(snapshot)
    return starts[-SNAPSHOTS_MAX:]


def culprits(history: Sequence[Snapshot], locations: Mapping[Location, LocationInfo]) -> list[Verdict]:
    """Returns the tasks to stop. `history` is ordered oldest first, and ends with the present."""
    verdicts: dict[str, Verdict] = {}
    for resource in _limited_resources(history[-1].usage):
        for verdict in _culprits(history, locations, resource):
            verdicts.setdefault(verdict.task_id, verdict)
    return list(verdicts.values())


def _limited_resources(usage: DiskUsage) -> list[int]:
    return [resource for resource in RESOURCES if usage.size[resource]]


def _margin(usage: DiskUsage, resource: int, rate: float) -> float:
    """Returns how much of a resource must stay free while its usage grows at `rate`."""
    size = usage.size[resource]
    return min(min(size / 10, FLOOR_MAX[resource]) + min(rate, RATE_MAX[resource]) * REACTION_S, size / 5)


def _culprits(
    history: Sequence[Snapshot], locations: Mapping[Location, LocationInfo], resource: int
) -> Iterator[Verdict]:
    now = history[-1]
    free = now.usage.free[resource]
    rate = 0.0
    for start in reversed(history[:-1]):
        total_growth = now.usage.used[resource] - start.usage.used[resource]
        rate = max(rate, total_growth / max(now.at_s - start.at_s, POLL_S_MIN))
        if total_growth >= max(free, min_growth(now.usage, resource)):
            break
    else:
        return
    if free >= _margin(now.usage, resource, rate) or free >= rate * HORIZON_S:
        return
    growth = {
        location: size[resource] - start.sizes.get(location, size)[resource]
        for location, size in now.sizes.items()
        if location in locations and locations[location].writers
    }
    by_task: dict[str, Counter[Location]] = {}
    for location, amount in growth.items():
        for task_id in active_writers(locations[location], start.written, now.written):
            by_task.setdefault(task_id, Counter())[location] = amount
    growing_tasks = {
        task_id: task_growth for task_id, task_growth in sorted(by_task.items()) if task_growth.total() > 0
    }
    growing_locations = {location for task_growth in growing_tasks.values() for location in task_growth}
    if 2 * sum(growth[location] for location in growing_locations) < total_growth:
        return
    max_growth = max((task_growth.total() for task_growth in growing_tasks.values()), default=0)
    for task_id, task_growth in growing_tasks.items():
        if 2 * task_growth.total() >= max_growth:
            ((location, _),) = task_growth.most_common(1)
            reason = DiskStop.REASON_SPACE if resource == BYTES else DiskStop.REASON_INODES
            yield Verdict(
                task_id, stop_for(reason, location, locations[location], now.sizes[location]), free < rate * URGENT_S
            )


def active_writers(info: LocationInfo, before: Mapping[str, int], now: Mapping[str, int]) -> list[str]:
    """Returns the tasks that wrote most to a shared location.

    If their write counters barely moved, as after fallocate(2), returns all of its writers.
    """
    bytes_by_task = {task_id: max(now.get(task_id, 0) - before.get(task_id, 0), 0) for task_id in info.writers}
    max_bytes = max(bytes_by_task.values(), default=0)
    return [
        task_id
        for task_id in info.writers
        if 4 * bytes_by_task[task_id] >= max_bytes or max_bytes < SHARED_WRITE_BYTES_MIN
    ]


def stop_for(reason: DiskStop.Reason.ValueType, location: Location, info: LocationInfo, size: Amount) -> DiskStop:
    return DiskStop(reason=reason, place=location.kind, name=info.name, bytes=size.bytes, files=size.inodes)
