"""Finds out whether a new version waits only for what its service's old tasks have reserved. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from daemon.leader.orchestration.placement.scheduler import Candidate, Scheduler
from daemon.state.tasks.lifecycle import alive, assigned
from daemon.state.tasks.spec import spec_of
from proto.objects_pb2 import Task


def fits_in_place_of_older(scheduler: Scheduler, candidate: Candidate, siblings: Iterable[Task]) -> bool:
    """Returns whether a task that fits nowhere could take the place of any of the older ones among `siblings`."""
    hosts = scheduler.hosts
    needed = spec_of(candidate.task).resources
    older = [
        task
        for task in siblings
        if task.generation < candidate.task.generation and assigned(task) and alive(task)
        if candidate.node_id in ("", task.node_id)  # a global service's task is for one host
    ]
    if not older:
        return False
    fits = scheduler.fits_ignoring_room(candidate)

    def makes_room(old: Task) -> bool:
        if (row := hosts.index.get(old.node_id)) is None or not fits[row]:
            return False
        freed = spec_of(old).resources
        shortages = [
            (amount - free.item(row), gain)
            for amount, free, gain in (
                (needed.cpu_reserved_millis, hosts.cpu_free_millis, freed.cpu_reserved_millis),
                (needed.memory_reserved_bytes, hosts.memory_free_bytes, freed.memory_reserved_bytes),
            )
            if amount > max(free.item(row), 0)
        ]
        return bool(shortages) and all(missing <= gain for missing, gain in shortages)

    return all(map(makes_room, older))
