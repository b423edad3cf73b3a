"""Decides which tasks are about to fill a file system, and how often to poll it. Pure.

It asks who caused the most recent window of growth: as much as is free now, and at least `min_growth`. Total size does
not count, nor does overwriting data. If tasks caused less than half of that growth, no task is stopped. Tasks are
stopped as late as is safe for the rate at which they grow.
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

MIN_GROWTH_CAP = Amount(192 << 20, 50_000)  # and at most a 16th of the file system
FLOOR_MAX = Amount(512 << 20, 100_000)  # and at most a 10th: this stays free however slowly a task grows
REACTION_S = 2.0  # of a task's growth is kept free too, up to a fifth of the file system in all
HORIZON_S = 600.0  # a task that needs longer to fill the rest is left to the alert disk-filling
URGENT_S = 30.0
RATE_MAX = Amount(4 << 30, 200_000)  # per second; the file system is polled before this rate could fill it
POLL_S_MIN = 0.05
STEPS = 8  # locations are measured again when 1/STEPS of the free space has been used
SNAPSHOTS_MAX = 16  # for each resource; a growth window spans fewer steps
SHARED_WRITE_BYTES_MIN = 16 << 20  # less does not tell which of the tasks that share a volume made it grow


def min_growth(usage: DiskUsage, resource: int) -> int:
    """Returns the least growth for which a task is stopped."""
    return min(usage.size[resource] // 16, MIN_GROWTH_CAP[resource])


def step(usage: DiskUsage) -> Amount:
    """Returns the change in usage after which locations are measured again; 0 for a resource that is not counted."""
    return Amount(*(max(usage.free[resource] // STEPS, min_growth(usage, resource) // 4) for resource in RESOURCES))


def has_moved(before: DiskUsage, now: DiskUsage, by: Amount) -> bool:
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
    history: Sequence[Snapshot], new: Snapshot, places: Mapping[Location, LocationInfo]
) -> list[Snapshot]:
    """Returns the history with a new snapshot. A location's first measurement is its baseline, unless it began
    empty. Growth does not count while no task can write there, as during a restore."""
    if not history:
        return [new]
    known = history[-1].sizes
    bases = {}
    for place, size in new.sizes.items():
        owned = places[place]
        if not owned.writers and size != history[0].sizes.get(place):
            bases[place] = size
        elif place not in known:
            bases[place] = NOTHING if owned.began_empty else size
    useful = {
        id(snapshot) for resource in _limited_resources(new.usage) for snapshot in _window_starts(history, resource)
    }
    kept = [snapshot for snapshot in history if id(snapshot) in useful]
    if bases:
        others = [place for place in new.sizes if place not in bases]
        kept = [replace(old, sizes={place: old.sizes[place] for place in others} | bases) for old in kept]
    return [*kept, new]


def _window_starts(history: Sequence[Snapshot], resource: int) -> list[Snapshot]:
    """Returns the snapshots at which a growth window can begin: a step apart, and emptier than all later ones. So
    neither frequent measurements nor fluctuating usage evict older history."""
    found: list[Snapshot] = []
    for snapshot in history:
        used = snapshot.usage.used[resource]
        while found and found[-1].usage.used[resource] >= used:
            found.pop()
        if not found or used - found[-1].usage.used[resource] >= step(found[-1].usage)[resource]:
            found.append(snapshot)
    return found[-SNAPSHOTS_MAX:]


def culprits(history: Sequence[Snapshot], places: Mapping[Location, LocationInfo]) -> list[Verdict]:
    """Returns the tasks to stop. `history` is ordered oldest first, and ends with the present."""
    found: dict[str, Verdict] = {}
    for resource in _limited_resources(history[-1].usage):
        for verdict in _culprits(history, places, resource):
            found.setdefault(verdict.task_id, verdict)
    return list(found.values())


def _limited_resources(usage: DiskUsage) -> list[int]:
    return [resource for resource in RESOURCES if usage.size[resource]]


def _margin(usage: DiskUsage, resource: int, rate: float) -> float:
    size = usage.size[resource]
    return min(min(size / 10, FLOOR_MAX[resource]) + min(rate, RATE_MAX[resource]) * REACTION_S, size / 5)


def _culprits(history: Sequence[Snapshot], places: Mapping[Location, LocationInfo], resource: int) -> Iterator[Verdict]:
    now = history[-1]
    free = now.usage.free[resource]
    rate = 0.0
    for start in reversed(history[:-1]):
        taken = now.usage.used[resource] - start.usage.used[resource]
        rate = max(rate, taken / max(now.at_s - start.at_s, POLL_S_MIN))
        if taken >= max(free, min_growth(now.usage, resource)):
            break
    else:
        return
    if free >= _margin(now.usage, resource, rate) or free >= rate * HORIZON_S:
        return
    growth = {
        place: size[resource] - start.sizes.get(place, size)[resource]
        for place, size in now.sizes.items()
        if place in places and places[place].writers
    }
    by_task: dict[str, Counter[Location]] = {}
    for place, amount in growth.items():
        for task_id in active_writers(places[place], start.written, now.written):
            by_task.setdefault(task_id, Counter())[place] = amount
    growing = {task_id: own for task_id, own in sorted(by_task.items()) if own.total() > 0}
    if 2 * sum(growth[place] for place in {place for own in growing.values() for place in own}) < taken:
        return
    most = max((own.total() for own in growing.values()), default=0)
    for task_id, own in growing.items():
        if 2 * own.total() >= most:
            ((place, _),) = own.most_common(1)
            reason = DiskStop.REASON_SPACE if resource == BYTES else DiskStop.REASON_INODES
            yield Verdict(task_id, stop_for(reason, place, places[place], now.sizes[place]), free < rate * URGENT_S)


def active_writers(owned: LocationInfo, before: Mapping[str, int], now: Mapping[str, int]) -> list[str]:
    """Returns the heaviest writers of a shared location, or all of them without figures, as after fallocate(2)."""
    wrote = {task_id: max(now.get(task_id, 0) - before.get(task_id, 0), 0) for task_id in owned.writers}
    most = max(wrote.values(), default=0)
    return [task_id for task_id in owned.writers if 4 * wrote[task_id] >= most or most < SHARED_WRITE_BYTES_MIN]


def stop_for(reason: DiskStop.Reason.ValueType, place: Location, owned: LocationInfo, size: Amount) -> DiskStop:
    return DiskStop(reason=reason, place=place.kind, name=owned.name, bytes=size.bytes, files=size.inodes)
