"""Plans the slots of one service: fills them, replaces ended tasks, and empties those that are too many. Pure.

Each slot from 1 to replicas (for a global service: of each host that should have a task) has one wanted task, or two
during a surge (replacement.py). updates.py, moves.py and rotations.py then begin further replacements.

- While an update is halted, failed old tasks are replaced by the old version.
- In a blue/green change, both versions keep all their slots until a while after traffic has switched.
- A task that shares namespaces follows the task that owns them (companions.py).
- A slot whose task is assumed to keep running on a down host (`on_disconnect: keep`) does not count, and is updated
  when that host is back. Only if its new task had yet to get ready does it use up the update's parallelism.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence, Set

from daemon.leader.orchestration.services.clean_slots import (
    SlotPartition,
    changed_slots,
    partition_replicas,
)
from daemon.leader.orchestration.services.companions import (
    follow_owners,
    may_have_ended_with_owner,
)
from daemon.leader.orchestration.services.history import prune_tasks, remember_hostnames
from daemon.leader.orchestration.services.moves import plan_moves
from daemon.leader.orchestration.services.replacement import (
    finish_surge,
    on_draining_host,
)
from daemon.leader.orchestration.services.rollout import (
    begin_rollout,
    handle_failures,
    rollout_unfinished,
    waits_for_dependencies,
    waits_for_migration,
)
from daemon.leader.orchestration.services.rotations import plan_rotations
from daemon.leader.orchestration.services.slots import Slots, mark_dirty, observe_slots
from daemon.leader.orchestration.services.stopping import older_task_at_stop
from daemon.leader.orchestration.services.updates import plan_update
from daemon.state.draft import Draft
from daemon.state.slots.budget import may_disrupt
from daemon.state.slots.layers import give_up_layers
from daemon.state.slots.migrations import is_migrating, must_not_rerun
from daemon.state.slots.primaries import expire_hand_overs, hand_over_first
from daemon.state.slots.task_moves import abandon_failed_move
from daemon.state.slots.task_steps import create_task, mark_lost_tasks, stop_task
from daemon.state.tasks.constraint_violations import reasons_to_move
from daemon.state.tasks.disconnected import slots_kept_on_disconnect
from daemon.state.tasks.lifecycle import age_key, ended, wanted
from daemon.state.tasks.restarts import next_restart
from daemon.state.tasks.services import (
    closed_slots,
    has_own_volumes,
    hosts_of_slots,
    is_global,
    is_ordered,
    slot_removal_reason,
    slots_of,
    zone_of_slot,
)
from daemon.state.tasks.update_order import asks_stop_first
from daemon.state.volumes.first_data import keep_covered_layers
from proto import objects_pb2 as objects


def plan_service(
    draft: Draft, service: objects.Service, nodes: Mapping[str, objects.Node], only: Set[int] | None = None
) -> None:
    """Plans one service that is not being removed. `only` limits it to these slots, as steady_state.py allows."""
    partition = partition_replicas(draft, service, nodes) if only is None else None
    planned_slots = only if partition is None else partition.others  # grows as slots are marked dirty
    mark_lost_tasks(draft, draft.tasks_of(service.meta.id, planned_slots), nodes)
    if service.spec.HasField("stateful"):
        expire_hand_overs(draft, draft.tasks_of(service.meta.id, planned_slots))
    follow_owners(draft, service, planned_slots)
    _follow_zones(draft, service, planned_slots)
    service = begin_rollout(draft, service)
    is_held_back = False
    if rollout_unfinished(service):
        service = draft.edit(service)
        is_held_back = waits_for_migration(draft, service) or waits_for_dependencies(draft, service)
    if partition is not None:
        partition.mark_dirty(changed_slots(draft, service.meta.id))
    slots = observe_slots(draft, service, planned_slots, partition or SlotPartition())
    slots.held_back = is_held_back
    slots.misfits = reasons_to_move(slots.tasks, nodes)
    hosts = nodes if only is None or not is_global(service.spec) else hosts_of_slots(draft.store, only, nodes)
    clean = slots.partition.clean
    desired_slots = slots_of(service, hosts, [*slots.tasks, *(clean_slot.task for clean_slot in clean.values())])
    mark_dirty(draft, slots, [slot for slot in clean if slot not in desired_slots])
    if only is not None:
        desired_slots = {slot for slot in only if slot in desired_slots}
    slots_with_history = desired_slots
    disconnected_slots = {slot for slot in slots_kept_on_disconnect(slots.tasks) if slot in desired_slots}
    if disconnected_slots:
        desired_slots = set(desired_slots) - disconnected_slots
        newest = [] if is_global(service.spec) else [slots.wanted[slot][-1] for slot in disconnected_slots]
        slots.cut_off_count = sum(slots.current(task) and not task.absence.was_ready for task in newest)
        slots.wanted = {slot: tasks for slot, tasks in slots.wanted.items() if slot not in disconnected_slots}
    slots.count = len(desired_slots)
    if handle_failures(draft, service, slots.limits, slots.count, slots.failed):
        return
    if slots.limits.has_failure_action:
        slots.halted = False
    remember_hostnames(draft, service, slots.tasks, slots_with_history)
    _empty_surplus_slots(draft, slots, desired_slots, nodes)
    for slot in sorted(slot for slot in desired_slots if slot not in clean):
        if draft.full:
            break
        _plan_slot(draft, slots, slot, nodes)
    # If all slots are disconnected, the rollout would be done before any task has tried the new version.
    if desired_slots or not disconnected_slots:
        plan_update(draft, slots, closed_slots(service, hosts))
    plan_moves(draft, slots, nodes)
    plan_rotations(draft, slots)
    keep_covered_layers(draft, service, draft.tasks_of(service.meta.id, planned_slots))
    give_up_layers(draft, service, draft.tasks_of(service.meta.id, planned_slots))
    if service.skipped:  # its logs may tell why the release was rolled back
        slots_with_history = {task.slot for task in slots.tasks}
    prune_tasks(draft, service, draft.tasks_of(service.meta.id, planned_slots), slots_with_history)


def _empty_surplus_slots(
    draft: Draft, slots: Slots, desired_slots: Collection[int], nodes: Mapping[str, objects.Node]
) -> None:
    service = slots.service
    waits_for_higher_slot = is_ordered(service.spec) and any(slot not in desired_slots for slot in slots.stopping)
    for slot in sorted((slot for slot in slots.wanted if slot not in desired_slots), reverse=True):
        surplus_tasks = slots.wanted.pop(slot)
        if waits_for_higher_slot or draft.full:
            continue  # a higher slot must be emptied first, or the draft is full and the next pass continues
        for task in surplus_tasks:
            is_draining = on_draining_host(task, nodes)
            if may_disrupt(draft, task, nodes) if is_draining else _may_remove(draft, service, task):
                stop_task(draft, task, slot_removal_reason(service, slot, hosts_of_slots(draft.store, [slot], nodes)))
        waits_for_higher_slot = is_ordered(service.spec)


def _may_remove(draft: Draft, service: objects.Service, task: objects.Task) -> bool:
    """Returns whether the task may be removed now.

    A rollback does not cut a migration short, and a primary hands its role over first.
    """
    migrates = service.skipped and (task.status.state == objects.TASK_STATE_RUNNING or is_migrating(draft, task))
    return not migrates and not hand_over_first(draft, task)


def _follow_zones(draft: Draft, service: objects.Service, only: Set[int] | None) -> None:
    """Updates the zone of tasks whose slot has changed zones. They then no longer fit their hosts, and so move."""
    for task in draft.tasks_of(service.meta.id, only):
        zone = zone_of_slot(service.spec, task.slot)
        if task.zone != zone and wanted(task) and task.slot <= service.spec.replicas and not draft.full:
            draft.edit(task).zone = zone


def _plan_slot(draft: Draft, slots: Slots, slot: int, nodes: Mapping[str, objects.Node]) -> None:
    """Brings one slot to one live wanted task, or to two during a surge."""
    slot_tasks = slots.wanted.get(slot, [])
    if not slot_tasks:
        if (asks_stop_first(slots.service) or slots.service.stopped_generation) and slot in slots.stopping:
            slots.gaps.add(slot)
        else:
            slots.wanted[slot] = [
                create_task(
                    draft,
                    slots.service,
                    slot,
                    like=_template_task(draft, slots, slot),
                    inherits=slots.inheritance(slot).first_holder_id,
                )
            ]
        return
    newest = slot_tasks[-1]
    older = slot_tasks[:-1]
    older = _live_older_tasks(draft, slots, slot, older)
    if abandon_failed_move(draft, newest, older):
        slots.wanted[slot] = older
        return
    if ended(newest):
        newest = _successor_of(draft, slots, slot, newest)
    elif older:
        slots.wanted[slot] = finish_surge(draft, slots, newest, older, nodes)
        return
    slots.wanted[slot] = [*older, newest]


def _live_older_tasks(draft: Draft, slots: Slots, slot: int, older: Sequence[objects.Task]) -> list[objects.Task]:
    """Returns the live tasks that the newest is to replace, and marks the ended ones as stopped. While the old version
    is needed, its last ended task gets a successor of that version."""
    live_tasks = [task for task in older if not ended(task)]
    ended_tasks = [task for task in older if ended(task)]
    if ended_tasks and not live_tasks and slots.needs_old and not slots.current(ended_tasks[-1]):
        successor = _successor_of(draft, slots, slot, ended_tasks.pop())
        live_tasks = [successor]
    for task in ended_tasks:
        stop_task(draft, task, "")
    return [task for task in live_tasks if not ended(task)]


def _successor_of(draft: Draft, slots: Slots, slot: int, ended_task: objects.Task) -> objects.Task:
    """Returns the successor of an ended task, or the task itself if it is not restarted."""
    if not (slots.current(ended_task) or slots.in_doubt or slots.at_limit or slots.must_empty(slot)):
        # The new version takes over, without the restart back-off of the old one.
        stop_task(draft, ended_task, "replaced by a newer version")
        return create_task(draft, slots.service, slot, inherits=slots.inheritance(slot).first_holder_id)
    restart = next_restart(ended_task, draft.now_unix_ms)
    if restart is None or may_have_ended_with_owner(draft, ended_task):
        return ended_task
    stop_task(draft, ended_task, "")
    return create_task(
        draft,
        slots.service,
        slot,
        inherits=slots.inheritance(slot).first_holder_id,
        like=None if slots.current(ended_task) else ended_task,
        not_before_unix_ms=restart.not_before_unix_ms,
        attempt=restart.attempt,
        message=restart.message,
    )


def _template_task(draft: Draft, slots: Slots, slot: int) -> objects.Task | None:
    """Returns the old-version task to copy into an empty slot while the new version may not spread, else None."""
    spec = slots.service.spec
    last_started = slots.inheritance(slot).last_started
    if last_started is not None and last_started.generation <= slots.service.migration_generation:
        return None
    if (older := older_task_at_stop(slots.service, slots.tasks, slot)) is not None:
        return older
    # A task of a version that is held back would leave the slot empty.
    last_task = last_started if slots.held_back else None
    if last_task is not None and must_not_rerun(draft, slots.service, last_task):
        return None
    slots.has_older = slots.has_older or last_task is not None
    if has_own_volumes(spec) or not slots.has_older or not slots.at_limit:
        return last_task
    old_tasks = [tasks[-1] for tasks in slots.wanted.values() if not slots.current(tasks[-1])]
    return min([*old_tasks, *slots.clean_template], key=age_key, default=last_task)
