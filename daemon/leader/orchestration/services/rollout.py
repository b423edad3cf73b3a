"""Drives a rollout from its first step, which adopts the tasks that already match, to its end or failure. Pure.

A version may equal an earlier one (a rollback, or an older file deployed again). Running tasks of the earlier
version are then adopted: only their generation is updated. So a rollback in the middle of an update replaces only
what had been replaced, and one after a blue/green switch finds all its tasks ready.

A migration is a service that runs once, and whose completion other services wait for, such as a database migration. The
*split* (`Service.traffic`) says whether the old or the new tasks of a blue/green change get traffic. `Rollout.released`
means that its dependencies were met once, and `back_to` is the revision that a rollback returns to.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from daemon.leader.orchestration.services.comparison_waits import (
    is_judged_until,
    looks_worse,
    step_end_unix_ms,
    watch_end_unix_ms,
)
from daemon.leader.orchestration.services.revisions import same_tasks
from daemon.state.draft import Draft
from daemon.state.slots.dependencies import all_dependencies, dependency_wait, started_generations
from daemon.state.slots.migrations import dependent_migration, earlier_migration, migration_wait
from daemon.state.slots.task_steps import stop_task
from daemon.state.tasks.lifecycle import alive, serving, wanted
from daemon.state.tasks.restarts import end_reason
from daemon.state.tasks.services import gets_traffic, has_own_volumes, older_tasks_end_unix_ms
from daemon.state.tasks.spec import spec_of
from daemon.state.tasks.update_order import update_config_of
from proto import objects_pb2 as objects
from spec.rollout import MILLION


def begin_rollout(draft: Draft, service: objects.Service) -> objects.Service:
    """Begins a pending rollout, if any, and returns the updated service. Tasks that got traffic keep getting it."""
    if service.rollout.generation != service.generation or service.rollout.begun:
        return service
    tasks = [task for task in draft.tasks_of(service.meta.id) if wanted(task)]
    serving_ids = {task.meta.id for task in tasks if serving(task) and gets_traffic(service, task)}
    had_split = service.HasField("traffic")
    idle_ids = {task.meta.id for task in tasks if not gets_traffic(service, task)}
    current_tasks: list[objects.Task] = []
    older_tasks: list[objects.Task] = []
    matches_service = _cached_same_tasks(service)
    for task in tasks:
        if task.generation != service.generation and alive(task) and matches_service(task):
            draft.edit(task).generation = service.generation
            current_tasks.append(task)
        else:
            (current_tasks if task.generation == service.generation else older_tasks).append(task)
    for task in older_tasks:
        if task.meta.id in idle_ids:  # the idle side of a superseded blue/green change
            stop_task(draft, task, "its version is not wanted any more")
    updated_service = draft.edit(service)
    updated_service.rollout.begun = True
    blue_green = service.spec.rollout.strategy == objects.RolloutSpec.STRATEGY_BLUE_GREEN
    if older_tasks and (blue_green or had_split):
        switched = any(task.meta.id in serving_ids for task in current_tasks)
        updated_service.traffic.CopyFrom(
            objects.TrafficSplit(
                generation=service.generation,
                switched=switched,
                switched_unix_ms=draft.now_unix_ms if switched else 0,
            )
        )
    else:
        updated_service.ClearField("traffic")
    return updated_service


def _cached_same_tasks(service: objects.Service) -> Callable[[objects.Task], bool]:
    """Returns `same_tasks` for this service, cached for tasks that are alike."""
    cache: dict[tuple[object, ...], bool] = {}
    by_slot = has_own_volumes(service.spec)

    def matches_service(task: objects.Task) -> bool:
        spec = task.revision_id or spec_of(task).SerializeToString(deterministic=True)
        key = (task.image_digest, spec, task.spec_restarted, by_slot and task.slot)
        if key not in cache:
            cache[key] = same_tasks(task, service)
        return cache[key]

    return matches_service


def waits_for_migration(draft: Draft, service: objects.Service) -> bool:
    """Returns whether the rollout would disturb a running migration, and says so in the rollout's message."""
    task = earlier_migration(draft, service)
    if task is None and (task := dependent_migration(draft, service)) is not None:
        older = (task for task in draft.tasks_of(service.meta.id) if task.generation != service.generation)
        if not any(map(serving, older)):
            return False  # the migration may be waiting for this very update
    if task is not None:
        set_waiting_message(draft, service, migration_wait(task))
    return task is not None


def waits_for_dependencies(draft: Draft, service: objects.Service) -> bool:
    """Returns whether the rollout must wait for services that the new version depends on, and names them in its
    message. `service` must be the draft's editable copy."""
    rollout = service.rollout
    if rollout.released or rollout.back_to or rollout.reverting:
        return False
    wait_reason = dependency_wait(draft, service)
    if rollout.state == objects.Rollout.STATE_GOING:
        rollout.message = wait_reason or ""
    rollout.released = wait_reason is None and bool(all_dependencies(service))
    if 0 < service.stopped_generation < service.generation:
        return False  # it was changed while no version ran
    # If no version has ever run, there is none to keep running: tasks of the new one wait in their slots.
    return wait_reason is not None and bool(started_generations(service, draft.tasks_of(service.meta.id)))


# The progress of a rollout: how many tasks at once, how far, and when it continues, fails, switches and is done.
#
# All its state is in `Service.rollout`, so a new leader continues where the last one stopped. A failure
# of a new task counts from the first pass of the rollout until it is done; `settled_unix_ms` is the time from which
# delays, steps and the monitoring at the end are counted.


Rollout = objects.Rollout
_UNDER_WAY = (Rollout.STATE_GOING, Rollout.STATE_WAITING)


@dataclass(frozen=True)
class RolloutLimits:
    """Holds the limits on a rollout, for a given number of slots."""

    config: objects.UpdateConfig
    at_once: int  # slots whose ready task is being replaced
    limit: int  # slots that may have a task of the newest version so far
    stopped: bool  # no replacement may start

    @property
    def has_failure_action(self) -> bool:
        """Returns whether failed new tasks count toward a failure action, rather than just pausing the rollout."""
        return self.config.failure_action != objects.FAILURE_ACTION_UNSPECIFIED


@dataclass(frozen=True)
class RolloutProgress:
    """Counts the progress of a rollout, in slots."""

    slots: int
    fresh: int  # slots whose newest task has the newest version
    outdated: int
    unsettled: int  # fresh ones that have not settled yet
    replacing: int  # fresh ones that have an older task still
    all_ready: bool  # every slot is fresh, and its task has settled or completed (in a rollback: is ready)


def rollout_unfinished(service: objects.Service) -> bool:
    """Returns whether the service has an unfinished rollout, including a paused or failed one."""
    rollout = service.rollout
    return rollout.generation == service.generation and rollout.state not in (
        Rollout.STATE_UNSPECIFIED,
        Rollout.STATE_DONE,
    )


def is_reverting(service: objects.Service) -> bool:
    return service.rollout.reverting and rollout_unfinished(service) and not service.removing


def limits_of_rollout(service: objects.Service, slot_count: int) -> RolloutLimits:
    """Returns the limits that follow from the service's settings and the state of its rollout."""
    rollout = service.rollout
    config = update_config_of(service)
    at_once = config.parallelism or max(slot_count, 1)
    if service.HasField("traffic"):
        at_once = max(slot_count, 1)  # the new tasks get no traffic until all are ready
    stopped = rollout_unfinished(service) and rollout.state not in _UNDER_WAY
    return RolloutLimits(config, at_once, _limit(service, slot_count), stopped)


def _limit(service: objects.Service, slot_count: int) -> int:
    steps = service.spec.rollout.steps
    step = service.rollout.step
    if not rollout_unfinished(service) or service.rollout.back_to or step >= len(steps):
        return slot_count
    tasks = steps[step].tasks or -(-steps[step].share_millionths * slot_count // MILLION)
    return min(tasks, slot_count)


def handle_failures(
    draft: Draft, service: objects.Service, limits: RolloutLimits, slots: int, failed: Iterable[objects.Task]
) -> bool:
    """Records failed new tasks and applies the failure action. Returns True if that asks for a rollback, which
    daemon/workloads/releases/reverts.py makes."""
    if is_reverting(service):
        return True
    if not rollout_unfinished(service) or limits.stopped or not limits.has_failure_action:
        return False
    failed_by_slot = {task.slot: task for task in failed}
    new_slots = sorted(failed_by_slot.keys() - set(service.rollout.failed_slots))
    if not new_slots:
        return False
    updated_service = draft.edit(service)
    updated_service.rollout.failed_slots.extend(new_slots)
    count = len(updated_service.rollout.failed_slots)
    action = limits.config.failure_action
    if action == objects.FAILURE_ACTION_CONTINUE or count * MILLION <= limits.config.max_failure_millionths * slots:
        return False
    message = f"{count} of {slots} new tasks failed: {end_reason(failed_by_slot[new_slots[0]])}"
    if action == objects.FAILURE_ACTION_ROLLBACK and not updated_service.rollout.back_to:
        updated_service.rollout.reverting = True
        updated_service.rollout.message = message
        return True
    updated_service.rollout.state = Rollout.STATE_FAILED
    updated_service.rollout.message = message
    return False


def set_waiting_message(draft: Draft, service: objects.Service, message: str) -> None:
    """Sets the rollout's message to say why it keeps an old task for now."""
    rollout = service.rollout
    is_going = rollout_unfinished(service) and rollout.state == objects.Rollout.STATE_GOING
    if is_going and not (rollout.back_to or rollout.reverting):
        draft.edit(service).rollout.message = message


def advance(draft: Draft, service: objects.Service, limits: RolloutLimits, counts: RolloutProgress) -> bool:
    """Advances the rollout's state. Returns whether more tasks may be replaced now."""
    if not rollout_unfinished(service):
        return not limits.stopped
    rollout = service.rollout
    now = draft.now_unix_ms
    settled_unix_ms = 0 if counts.unsettled else max(rollout.settled_unix_ms or now, draft.jumped_unix_ms)
    if settled_unix_ms != rollout.settled_unix_ms:
        service = draft.edit(service)
        service.rollout.settled_unix_ms = settled_unix_ms
    if limits.stopped or looks_worse(service):
        return False
    if counts.unsettled:
        return limits.config.delay_ms == 0
    if counts.all_ready and service.HasField("traffic") and not service.traffic.switched:
        traffic = draft.edit(service).traffic
        traffic.switched = True
        traffic.switched_unix_ms = now
        return False
    if counts.outdated:
        if not _next_step(draft, service, counts):
            return False
        if counts.fresh and not _has_waited(draft, service, limits.config.delay_ms):
            return False
        draft.edit(service).rollout.settled_unix_ms = 0  # at least one replacement begins now
        return True
    is_over = not counts.replacing and _has_waited(draft, service, limits.config.monitor_ms)
    if is_over and is_judged_until(service, watch_end_unix_ms(service)):
        _finish_rollout(draft, service)
    return False


def end_split(draft: Draft, service: objects.Service, older_task_count: int) -> None:
    """Ends the traffic split once the unused side is gone, so that every ready task gets traffic again."""
    until_unix_ms = older_tasks_end_unix_ms(service) if service.HasField("traffic") else None
    if until_unix_ms is not None and not older_task_count:
        draft.edit(service).ClearField("traffic")


def _next_step(draft: Draft, service: objects.Service, counts: RolloutProgress) -> bool:
    """Advances through the canary steps that are complete. Returns whether more tasks may be replaced."""
    rollout = service.rollout
    steps = service.spec.rollout.steps
    while counts.fresh >= _limit(service, counts.slots):
        step = steps[rollout.step]
        if not step.wait_ms:
            if rollout.state != Rollout.STATE_WAITING:
                service = draft.edit(service)
                name = f"{service.app}/{service.meta.name}"
                service.rollout.state = Rollout.STATE_WAITING
                service.rollout.message = (
                    f"step {rollout.step + 1} of {len(steps)}: {counts.fresh} of {counts.slots} tasks are new; "
                    f"`fairway service promote {name}` continues, `fairway service abort {name}` goes back"
                )
            return False
        if not _has_waited(draft, service, step.wait_ms) or not is_judged_until(service, step_end_unix_ms(service)):
            return False
        if service.spec.rollout.HasField("check") and rollout.check_state != objects.CHECK_STATE_GOOD:
            return False  # until the new tasks pass the metric check; see canary.py
        service = draft.edit(service)
        rollout = service.rollout
        end_step(service, counts.slots, draft.now_unix_ms)
    if rollout.state == Rollout.STATE_WAITING:  # after scaling up, the step's share covers more slots
        draft.edit(service).rollout.state = Rollout.STATE_GOING
    return True


def end_step(service: objects.Service, slot_count: int, now_unix_ms: int) -> None:
    """Moves a canary to its next step, in place. If that needs no further task, its time begins now."""
    rollout = service.rollout
    limit_before = _limit(service, slot_count)
    rollout.step += 1
    has_next = rollout.step < len(service.spec.rollout.steps)
    if has_next and rollout.settled_unix_ms and _limit(service, slot_count) <= limit_before:
        rollout.settled_unix_ms = now_unix_ms


def _has_waited(draft: Draft, service: objects.Service, wait_ms: int) -> bool:
    due_unix_ms = service.rollout.settled_unix_ms + wait_ms
    if draft.now_unix_ms < due_unix_ms:
        draft.wake_at(due_unix_ms)
        return False
    return True


def _finish_rollout(draft: Draft, service: objects.Service) -> None:
    rollout = draft.edit(service).rollout
    rollout.state = Rollout.STATE_DONE
    rollout.ended_unix_ms = draft.now_unix_ms
    if rollout.failed_slots:
        rollout.message = f"{len(rollout.failed_slots)} of its tasks failed on the way"
