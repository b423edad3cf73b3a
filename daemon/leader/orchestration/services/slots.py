"""Observes the slots of one service: their wanted tasks, and how far an update has come. Pure.

A slot is *fresh* if its newest task has the service's current version.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Mapping, Set
from dataclasses import dataclass, field
from functools import cached_property

from daemon.leader.orchestration.services.clean_slots import ServingTask, SlotPartition
from daemon.leader.orchestration.services.companions import may_have_ended_with_owner
from daemon.leader.orchestration.services.rollout import RolloutLimits, limits_of_rollout
from daemon.state.draft import Draft
from daemon.state.inheritance import Inheritance, inheritance_of
from daemon.state.tasks.lifecycle import age_key, assigned, ended, is_completed, serving, wanted
from daemon.state.tasks.services import older_tasks_end_unix_ms
from daemon.state.tasks.update_order import asks_stop_first
from proto import objects_pb2 as objects

START_MS_USUAL = 30_000  # a new task that takes longer may never get ready


@dataclass
class Slots:
    """Holds a service with its wanted tasks by slot, oldest first."""

    draft: Draft
    service: objects.Service
    tasks: list[objects.Task]
    wanted: dict[int, list[objects.Task]] = field(default_factory=dict)
    halted: bool = False  # a task of the newest version has failed and is not up again
    in_doubt: bool = False  # a task of the newest version has failed, is late, or has no image yet
    failed: list[objects.Task] = field(default_factory=list)  # wanted tasks of the newest version that have failed
    stopping: set[int] = field(default_factory=set)  # slots with a task that has been told to stop and has not ended
    gaps: set[int] = field(default_factory=set)  # slots that stay empty until their stopping task has ended
    cut_off_count: int = 0  # slots whose new task lost its host before it was ready, and that wait for that host
    count: int = 0  # how many slots should have a task
    older_tasks_end_unix_ms: int | None = None  # how long old tasks stay after a blue/green switch
    has_older: bool = False  # a wanted task may be of an older version
    held_back: bool = False  # the new version waits for a service that it depends on
    misfits: Mapping[str, str] = field(default_factory=dict)  # id of a task that must move -> the reason
    # Holds the clean slots, which the fields above leave out.
    partition: SlotPartition[ServingTask] = field(default_factory=SlotPartition)
    clean_fresh: int = 0  # how many of the clean slots have the newest version

    @property
    def limits(self) -> RolloutLimits:
        """Follows the service's rollout, which a pass may advance or end."""
        return limits_of_rollout(self.service, self.count)

    @property
    def before_switch(self) -> bool:
        """Returns whether traffic has yet to switch to the new tasks, so that all old ones must stay."""
        return self.service.HasField("traffic") and not self.service.traffic.switched

    @property
    def stalled(self) -> bool:
        """Returns whether the update is stalled, so that an old task that ends is replaced by the old version."""
        return self.halted or self.limits.stopped or self.before_switch or self.held_back

    @property
    def needs_old(self) -> bool:
        """Returns whether an old task that ends starts again, since the new version may be unable to take over."""
        return self.stalled or self.in_doubt

    def inheritance(self, slot: int) -> Inheritance:
        return inheritance_of(self.draft, self.service, slot)

    def must_empty(self, slot: int) -> bool:
        """Returns whether the update is stop-first and a task of the slot has not ended. That need not be the newest
        task, since an unfinished update may have left a newer one."""
        running = any(assigned(task) and not ended(task) for task in self.wanted[slot])
        return asks_stop_first(self.service) and (running or slot in self.stopping)

    @property
    def at_limit(self) -> bool:
        """Returns whether no further slot may get the new version for now."""
        fresh = (self.current(tasks[-1]) for tasks in self.wanted.values())
        return self.stalled or self.clean_fresh + sum(fresh) >= self.limits.limit

    @cached_property
    def clean_template(self) -> list[objects.Task]:
        """Returns a list with the oldest outdated task of the clean slots, or an empty one."""
        old_tasks = (slot.task for slot in self.partition.clean.values() if slot.generation != self.service.generation)
        return heapq.nsmallest(1, old_tasks, key=age_key)

    def current(self, task: objects.Task) -> bool:
        return task.generation == self.service.generation


def observe_slots(
    draft: Draft, service: objects.Service, only: Set[int] | None, partition: SlotPartition[ServingTask]
) -> Slots:
    """Returns the slots in `only`, or all of them. `partition` has the clean ones."""
    slots = Slots(draft, service, [], partition=partition)
    slots.older_tasks_end_unix_ms = older_tasks_end_unix_ms(service) if service.HasField("traffic") else None
    slots.clean_fresh = [clean_slot.generation for clean_slot in partition.clean.values()].count(service.generation)
    slots.has_older = slots.clean_fresh < len(partition.clean)
    _add_tasks(draft, slots, draft.tasks_of(service.meta.id, only))
    return slots


def mark_dirty(draft: Draft, slots: Slots, clean: list[int]) -> None:
    """Adds these clean slots to those that are planned."""
    slots.clean_fresh -= sum(slots.current(slots.partition.clean[slot].task) for slot in clean)
    slots.partition.mark_dirty(clean)
    _add_tasks(draft, slots, draft.tasks_of(slots.service.meta.id, clean))


def _add_tasks(draft: Draft, slots: Slots, new_tasks: Iterable[objects.Task]) -> None:
    wanted_by_slot: dict[int, list[objects.Task]] = {}
    for task in sorted(new_tasks, key=age_key):
        slots.tasks.append(task)
        if wanted(task):
            wanted_by_slot.setdefault(task.slot, []).append(task)
            slots.has_older = slots.has_older or not slots.current(task)
            if slots.current(task) and _has_failed(task) and not may_have_ended_with_owner(draft, task):
                slots.failed.append(task)
        elif assigned(task) and not ended(task):
            slots.stopping.add(task.slot)
    slots.wanted.update(wanted_by_slot)
    for tasks in wanted_by_slot.values():
        # By generation first: a retry of an old version may be younger than the new version's task.
        tasks.sort(key=lambda task: (task.generation, *age_key(task)))
        newest = tasks[-1]
        failed = newest.attempt > 0 or newest.status.state in (objects.TASK_STATE_FAILED, objects.TASK_STATE_EXITED)
        if slots.current(newest) and not serving(newest) and not is_completed(newest):
            late = draft.now_unix_ms - newest.meta.created_unix_ms >= START_MS_USUAL
            slots.halted |= failed
            slots.in_doubt |= failed or late or not slots.service.image_digest


def _has_failed(task: objects.Task) -> bool:
    """Returns whether the task failed or became unhealthy on its own, rather than being lost with its host."""
    if ended(task):
        return task.status.state != objects.TASK_STATE_LOST and not task.status.end_unseen and not is_completed(task)
    return task.status.health == objects.HEALTH_UNHEALTHY and not task.status.ready  # if still ready, it has not failed
