"""Plans the slots of one service: fills them, replaces ended tasks, updates, and moves off draining hosts. Pure.

Invariants, for each slot from 1 to replicas (for a global service: for each host that should have a task):
- one task is *wanted* (its desired state is running), or two while the newer replaces the older (surge); the older is
  stopped only when the newer has settled, that is, has been ready for a moment;
- a service that keeps data in a volume stops the old task first instead: its tasks are tied to one host, and two of
  them must not use the volume at once;
- an update replaces as many ready tasks at a time as the service sets (default one); a new task that fails halts it,
  or triggers the service's failure action; while it is halted, failed old tasks are replaced by the old version;
- nothing is replaced until the new version's dependencies have succeeded in their current version, and a running
  migration (a one-off service that others wait for) is neither replaced nor moved;
- in a blue/green change both versions keep all their slots until a while after traffic has switched;
- tasks with a `primary` probe are updated one at a time while all others are ready, and the primary last, after it
  has handed its role over (daemon/state/primaries.py);
- a task that shares namespaces follows the task that owns them (companions.py);
- a slot whose task is assumed to keep running on a down host (`on_disconnect: keep`) does not count, and is updated
  when that host is back;
- a drain moves a bounded number of a service's tasks at once, by the same surge; so do tasks whose host no longer
  meets the constraints while another does. Tasks that must stop first move only as far as the service's disruption
  budget allows (daemon/state/budget.py).

*Clean* slots need no planning, and are only counted until they are marked *dirty* (clean_slots.py). A *fresh* slot has
a task of the newest version. A *gap* is a slot that stays empty until its old task has ended. A *misfit* is a task
whose host no longer meets its constraints. A *closed* slot is one of a global service whose host accepts no tasks. In a
*scan*, a host checks whether a task's writable layer holds data. `Service.skipped` means that a rollback of the app
restored this version without running it again. A new task is a copy of the task `like`, if that is given.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence, Set

from daemon.leader.orchestration.placement.devices import has_devices
from daemon.leader.orchestration.services.clean_slots import (
    SlotPartition,
    changed_slots,
    partition_replicas,
)
from daemon.leader.orchestration.services.companions import (
    follow_owners,
    kept_for_sharers,
    may_have_ended_with_owner,
    owner_was_replaced,
)
from daemon.leader.orchestration.services.drain import waits_for_data
from daemon.leader.orchestration.services.rollout import (
    RolloutProgress,
    advance,
    begin_rollout,
    end_split,
    handle_failures,
    limits_of_rollout,
    rollout_unfinished,
    set_waiting_message,
    waits_for_dependencies,
    waits_for_migration,
)
from daemon.leader.orchestration.services.slots import Slots, mark_dirty, observe_slots
from daemon.leader.orchestration.services.stopping import older_task_at_stop, restores_older_tasks
from daemon.state.allocator import clash, host_ports
from daemon.state.budget import may_disrupt, update_wait
from daemon.state.companions import is_companion
from daemon.state.constraint_violations import reasons_to_move
from daemon.state.cordons import is_temporarily_cordoned
from daemon.state.disconnected import kept_slots
from daemon.state.draft import CHANGES_MAX, Draft
from daemon.state.first_data import awaiting_volumes, keep_covered_layers
from daemon.state.images import is_fetching_images
from daemon.state.layers import created_generation, give_up_layers, waits_for_scan
from daemon.state.migrations import is_migrating, must_not_rerun
from daemon.state.pending_reasons import DEVICES_HELD, PORT_TAKEN, hindered_by
from daemon.state.primaries import claims_role, expire_hand_overs, hand_over_first
from daemon.state.services import (
    closed_slots,
    has_own_volumes,
    hosts_of_slots,
    is_global,
    is_ordered,
    slot_removal_reason,
    slots_of,
    zone_of_slot,
)
from daemon.state.succession import remember_hostnames
from daemon.state.task_moves import abandon_failed_move, is_move
from daemon.state.task_spec import spec_of
from daemon.state.task_steps import create_task, mark_lost_tasks, prune_tasks, stop_task
from daemon.state.tasks import (
    age_key,
    alive,
    assigned,
    ended,
    has_local_mounts,
    is_completed,
    may_stay_for_layer,
    named_volumes,
    next_restart,
    serving,
    settled,
    settled_at_unix_ms,
    wanted,
)
from daemon.state.update_order import stops_first
from proto import objects_pb2 as objects
from proto.rules.primary import has_primary_probe
from spec.volumes.anonymous import writable_files

DRAINS_AT_ONCE_MAX = 4  # how many slots of a service may be moving at once
IMAGE_WAIT_MS_MAX = 120_000  # how long after its start a rollout waits for a host to fetch the new image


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
    slots.takes_first_data = bool(awaiting_volumes(draft.store, service.meta.tenant, service.app, service.meta.name))
    slots.misfits = reasons_to_move(slots.tasks, nodes)
    hosts = nodes if only is None or not is_global(service.spec) else hosts_of_slots(draft.store, only, nodes)
    clean = slots.partition.clean
    desired_slots = slots_of(service, hosts, [*slots.tasks, *(clean_slot.task for clean_slot in clean.values())])
    mark_dirty(draft, slots, [slot for slot in clean if slot not in desired_slots])
    if only is not None:
        desired_slots = {slot for slot in only if slot in desired_slots}
    slots_with_history = desired_slots
    disconnected_slots = {slot for slot in kept_slots(slots.tasks) if slot in desired_slots}
    if disconnected_slots:
        desired_slots = set(desired_slots) - disconnected_slots
        slots.wanted = {slot: tasks for slot, tasks in slots.wanted.items() if slot not in disconnected_slots}
    slots.limits = limits_of_rollout(service, len(desired_slots))
    if handle_failures(draft, service, slots.limits, len(desired_slots), slots.failed):
        return
    slots.limits = limits_of_rollout(service, len(desired_slots))
    if slots.limits.has_failure_action:
        slots.halted = False
    remember_hostnames(draft, service, slots.tasks, slots_with_history)
    waits_for_higher_slot = is_ordered(service.spec) and any(slot not in desired_slots for slot in slots.stopping)
    for slot in sorted(slots.wanted, reverse=True):
        if slot not in desired_slots:
            surplus_tasks = slots.wanted.pop(slot)
            if waits_for_higher_slot or draft.full:
                continue  # a higher slot must be emptied first, or the draft is full and the next pass continues
            for task in surplus_tasks:
                is_draining = _is_draining(task, nodes)
                may_stop = may_disrupt(draft, task, nodes) if is_draining else _may_remove(draft, service, task)
                if may_stop:
                    stop_task(
                        draft, task, slot_removal_reason(service, slot, hosts_of_slots(draft.store, [slot], nodes))
                    )
            waits_for_higher_slot = is_ordered(service.spec)
    for slot in sorted(slot for slot in desired_slots if slot not in clean):
        if draft.full:
            break
        _plan_slot(draft, slots, slot, nodes)
    # If all slots are disconnected, the rollout would be done before any task has tried the new version.
    if desired_slots or not disconnected_slots:
        _update(draft, slots, len(desired_slots), closed_slots(service, hosts))
    _drain(draft, slots, nodes)
    keep_covered_layers(draft, service, draft.tasks_of(service.meta.id, planned_slots))
    give_up_layers(draft, draft.tasks_of(service.meta.id, planned_slots))
    if service.skipped:  # its logs may tell why the release was rolled back
        slots_with_history = {task.slot for task in slots.tasks}
    prune_tasks(draft, draft.tasks_of(service.meta.id, planned_slots), slots_with_history)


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
        if (slots.stop_first or slots.service.stopped_generation) and slot in slots.stopping:
            slots.gaps.add(slot)
        else:
            slots.wanted[slot] = [
                create_task(
                    draft,
                    slots.service,
                    slot,
                    like=_template_task(draft, slots, slot),
                    inherits=_inherits_from(slots, slot),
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
        slots.wanted[slot] = _finish_surge(draft, slots, newest, older, nodes)
        return
    slots.wanted[slot] = [*older, newest]


def _inherits_from(slots: Slots, slot: int) -> str:
    """Returns the id of the task whose anonymous volumes the slot's next task may inherit."""
    predecessor = slots.last_started.get(slot)
    return (
        (predecessor.inherits or predecessor.meta.id)
        if predecessor is not None and predecessor.status.keeps_data
        else ""
    )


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
        return create_task(draft, slots.service, slot, inherits=_inherits_from(slots, slot))
    restart = next_restart(ended_task, draft.now_unix_ms)
    if restart is None or may_have_ended_with_owner(draft, ended_task):
        return ended_task
    stop_task(draft, ended_task, "")
    return create_task(
        draft,
        slots.service,
        slot,
        inherits=_inherits_from(slots, slot),
        like=None if slots.current(ended_task) else ended_task,
        not_before_unix_ms=restart.not_before_unix_ms,
        attempt=restart.attempt,
        message=restart.message,
    )


def _finish_surge(
    draft: Draft,
    slots: Slots,
    newest: objects.Task,
    older: Sequence[objects.Task],
    nodes: Mapping[str, objects.Node],
) -> list[objects.Task]:
    """Stops the tasks that `newest` has replaced, or `newest` if it is no longer needed. Returns those that stay."""
    if slots.before_switch and slots.current(newest):
        return [*older, newest]
    if settled(newest, draft.now_unix_ms):
        remaining_tasks = _retained_tasks(draft, slots, older, nodes) or kept_for_sharers(draft, older, newest, nodes)
        for task in older:
            if task not in remaining_tasks:
                stop_task(draft, task, _why_replaced(slots, task, newest, nodes))
        return [*remaining_tasks, newest]
    settle_unix_ms = settled_at_unix_ms(newest)
    if settle_unix_ms is not None:
        draft.wake_at(settle_unix_ms)
    for task in older:
        must_move = _must_leave(slots, task, nodes) or is_move(newest) or owner_was_replaced(draft, task)
        if task.generation == newest.generation and serving(task) and not must_move:
            # Stop those on draining hosts too, or they would get another replacement that is just as needless.
            needless_tasks = [newest, *(other for other in older if _must_leave(slots, other, nodes))]
            for other in needless_tasks:
                stop_task(draft, other, "not needed: the task that it was to replace may stay")
            return [other for other in older if other not in needless_tasks]
    remaining_tasks = []
    for task in older:
        # A task that is not serving may hold what the new task needs; a volume or a port must be released first.
        blocks_new_task = _stops_first(slots, task, _must_leave(slots, task, nodes) or is_move(newest)) or _holds_port(
            task, newest, nodes
        )
        blocks_new_task = (
            blocks_new_task or _holds_devices(draft, task, newest, nodes) or _may_hold_address(slots, task, newest)
        )
        in_the_way = not assigned(newest) and (not serving(task) or blocks_new_task)
        # While the new version does not work, the old one starts again after a crash or the loss of its host.
        is_fallback = not blocks_new_task and task.generation < newest.generation and slots.needs_old
        if not is_fallback and (in_the_way or not assigned(task)):
            stop_task(draft, task, _why_replaced(slots, task, newest, nodes))
        else:
            remaining_tasks.append(task)
    return [*remaining_tasks, newest]


def _retained_tasks(
    draft: Draft, slots: Slots, older: Sequence[objects.Task], nodes: Mapping[str, objects.Node]
) -> list[objects.Task]:
    """Returns the old tasks that stay for a while after a blue/green switch."""
    until_unix_ms = slots.kept_until_unix_ms
    if until_unix_ms is None or until_unix_ms <= draft.now_unix_ms:
        return []
    draft.wake_at(until_unix_ms)
    split_generation = slots.service.traffic.generation
    return [
        task for task in older if task.generation < split_generation and serving(task) and not _is_draining(task, nodes)
    ]


def _template_task(draft: Draft, slots: Slots, slot: int) -> objects.Task | None:
    """Returns the old-version task to copy into an empty slot while the new version may not spread, else None."""
    spec = slots.service.spec
    if slot in slots.last_started and slots.last_started[slot].generation <= slots.service.migration_generation:
        return None
    if (older := older_task_at_stop(slots.service, slots.tasks, slot)) is not None:
        return older
    # A task of a version that is held back would leave the slot empty.
    last_task = slots.last_started.get(slot) if slots.held_back else None
    if last_task is not None and must_not_rerun(draft, slots.service, last_task):
        return None
    slots.has_older = slots.has_older or last_task is not None
    if has_own_volumes(spec) or not slots.has_older or not slots.at_limit:
        return last_task
    old_tasks = [tasks[-1] for tasks in slots.wanted.values() if not slots.current(tasks[-1])]
    return min([*old_tasks, *slots.clean_template], key=age_key, default=last_task)


def _update(draft: Draft, slots: Slots, slot_count: int, closed: Mapping[int, str]) -> None:
    """Starts replacing outdated tasks, within the limits in the module docstring. `closed`: see `closed_slots`."""
    if slots.held_back or restores_older_tasks(slots.service, (tasks[-1] for tasks in slots.wanted.values())):
        return
    _mark_next_to_update_dirty(draft, slots, closed)
    outdated_slots = []
    unsettled_count = len(slots.gaps)
    skipped_slots = set(slots.service.rollout.failed_slots) if slots.limits.has_failure_action else set()
    for slot, tasks in sorted(slots.wanted.items()):
        newest = tasks[-1]
        if slots.current(newest):
            settle_unix_ms = settled_at_unix_ms(newest)
            if not settled(newest, draft.now_unix_ms) and not is_completed(newest) and slot not in skipped_slots:
                unsettled_count += 1
                if settle_unix_ms is not None:
                    draft.wake_at(settle_unix_ms)
        else:
            outdated_slots.append(slot)
    blocked_slots = [slot for slot in outdated_slots if slot in closed and _leaves_a_gap(slots, slot)]
    if is_global(slots.service.spec):
        set_waiting_message(
            draft, slots.service, f"waits until {closed[blocked_slots[0]]} accepts tasks" if blocked_slots else ""
        )
    elif any(
        map(has_primary_probe, (slots.service.spec, *(spec_of(slots.wanted[slot][-1]) for slot in outdated_slots)))
    ):
        set_waiting_message(draft, slots.service, "")
    fetching_slots = {slot for slot in outdated_slots if _waits_for_image(draft, slots, slots.wanted[slot][-1])}
    if fetching_slots and len(fetching_slots) == len(outdated_slots):
        return
    counts = _counts(draft, slots, slot_count, len(outdated_slots), unsettled_count, skipped_slots)
    slots.limits = limits_of_rollout(slots.service, slot_count)  # a traffic split may just have ended
    settled_unix_ms = slots.service.rollout.settled_unix_ms or draft.now_unix_ms
    if not advance(draft, slots.service, slots.limits, counts) or slots.halted:
        return
    slots_left = limits_of_rollout(slots.service, slot_count).limit - counts.fresh - len(slots.gaps)
    primary_count = sum(claims_role(slots.wanted[slot][-1]) for slot in outdated_slots)

    def update_order(slot: int) -> tuple[bool, bool, bool, int]:
        return slot in closed, claims_role(slots.wanted[slot][-1]), _costs_a_ready_task(slots, slot), slot

    def keep_delay_elapsed() -> None:
        # No replacement began, so the update's `delay` must not start again.
        if not unsettled_count and rollout_unfinished(slots.service):
            draft.edit(slots.service).rollout.settled_unix_ms = settled_unix_ms

    outdated_slots.sort(key=update_order)
    if _waits_for_scans(
        draft, slots, outdated_slots[: max(min(slots_left, slots.limits.at_once - unsettled_count), 0)]
    ):
        keep_delay_elapsed()
        return
    for slot in outdated_slots:
        if draft.full or slots_left <= 0:
            return
        if slot in fetching_slots or slot in blocked_slots:
            continue
        old = slots.wanted[slot][-1]
        if _costs_a_ready_task(slots, slot) and unsettled_count >= slots.limits.at_once:
            return
        has_turn = not claims_role(old) or counts.outdated <= primary_count
        if reason := update_wait(draft, slots.service, old) if has_turn else "waits until the standbys are updated":
            set_waiting_message(draft, slots.service, reason)
            keep_delay_elapsed()
            return
        unsettled_count += 1
        slots_left -= 1
        _replace(draft, slots, slot, old, None, "replaced by a newer version")


def _waits_for_scans(draft: Draft, slots: Slots, next_slots: Iterable[int]) -> bool:
    """Returns whether hosts have yet to report if the tasks to replace next have data, and so must stop first."""
    is_scan_pending = False
    for old in (slots.wanted[slot][-1] for slot in next_slots):
        may_hand_over = _is_only_restarted(slots, old) or writable_files(spec_of(old).container.mounts)
        if may_hand_over and not (slots.stop_first or _stops_first(slots, old)):
            is_scan_pending |= draft.full or waits_for_scan(draft, old)
    return is_scan_pending


def _mark_next_to_update_dirty(draft: Draft, slots: Slots, closed: Mapping[int, str]) -> None:
    """Marks dirty as many clean slots as can be updated at once, plus those that are closed or wait for an image."""
    service = slots.service
    clean = slots.partition.clean
    if slots.clean_fresh == len(clean):
        return
    generation = service.generation
    dirty_slots = []
    # One extra slot is included, so that the update stops there and does not go on to the closed slots.
    remaining_count = min(slots.limits.at_once, CHANGES_MAX) + 1
    for slot in sorted(slot for slot, clean_slot in clean.items() if clean_slot.generation != generation):
        if slot in closed or remaining_count:
            dirty_slots.append(slot)
            remaining_count -= slot not in closed and not _waits_for_image(draft, slots, clean[slot].task)
    mark_dirty(draft, slots, dirty_slots)
    until_unix_ms = service.rollout.started_unix_ms + IMAGE_WAIT_MS_MAX
    if slots.clean_fresh < len(clean) and draft.now_unix_ms < until_unix_ms:
        draft.wake_at(until_unix_ms)  # the others may wait for their image


def _leaves_a_gap(slots: Slots, slot: int) -> bool:
    """Returns whether updating the slot stops a task before the next one has a host."""
    old = slots.wanted[slot][-1]
    return slots.must_empty(slot) or (assigned(old) and not ended(old) and _stops_first(slots, old))


def _costs_a_ready_task(slots: Slots, slot: int) -> bool:
    """Returns whether updating the slot counts against `parallelism`. A task that is being moved counts too."""
    tasks = slots.wanted[slot]
    return any(serving(task) for task in tasks if slots.stop_first or task.generation == tasks[-1].generation)


def _counts(
    draft: Draft, slots: Slots, slot_count: int, outdated_count: int, unsettled_count: int, skipped_slots: Set[int]
) -> RolloutProgress:
    is_rollback = bool(slots.service.rollout.back_to)  # its version has served before, so it need not settle
    newest = [tasks[-1] for tasks in slots.wanted.values()]
    ready_count = slots.clean_fresh + sum(
        slots.current(task)
        and (settled(task, draft.now_unix_ms) or is_completed(task) or (is_rollback and serving(task)))
        for task in newest
    )
    split_generation = slots.service.traffic.generation if slots.service.HasField("traffic") else 0
    older_count = sum(task.generation < split_generation for tasks in slots.wanted.values() for task in tasks[:-1])
    end_split(draft, slots.service, older_count)
    return RolloutProgress(
        slots=slot_count,
        fresh=len(newest) - outdated_count + slots.clean_fresh,
        outdated=outdated_count + len(slots.partition.clean) - slots.clean_fresh,
        unsettled=unsettled_count,
        replacing=sum(
            len(tasks) > 1 and slots.current(tasks[-1]) and slot not in skipped_slots and not slots.kept_until_unix_ms
            for slot, tasks in slots.wanted.items()
        ),
        all_ready=ready_count == slot_count,
    )


def _drain(draft: Draft, slots: Slots, nodes: Mapping[str, objects.Node]) -> None:
    """Starts moving tasks off draining hosts. Tasks tied to the host by a volume are left to drain.py."""
    if named_volumes(slots.service.spec) or is_companion(slots.service.spec):
        return
    split_generation = slots.service.traffic.generation  # the old tasks of a blue/green change do not count as moving
    moving_count = sum(
        sum(alive(task) and task.generation >= split_generation for task in tasks) > 1
        for tasks in slots.wanted.values()
    )
    for slot, tasks in sorted(slots.wanted.items()):
        if draft.full or moving_count >= DRAINS_AT_ONCE_MAX:
            return
        newest = tasks[-1]
        if not alive(newest) or not _must_leave(slots, newest, nodes) or waits_for_data(newest, nodes[newest.node_id]):
            continue
        if is_migrating(draft, newest) or (stops_first(spec_of(newest)) and not may_disrupt(draft, newest, nodes)):
            continue
        moving_count += 1
        may_stay = is_temporarily_cordoned(nodes[newest.node_id]) and may_stay_for_layer(spec_of(newest))
        if may_stay and waits_for_scan(draft, newest):
            continue
        like = None if slots.current(newest) else newest
        why = slots.misfits.get(newest.meta.id) or f"drain of {nodes[newest.node_id].meta.name}"
        _replace(draft, slots, slot, newest, like, why, leaves=True)


def _replace(
    draft: Draft,
    slots: Slots,
    slot: int,
    old: objects.Task,
    like: objects.Task | None,
    why: str,
    leaves: bool = False,
) -> None:
    """Creates the replacement for `old`, and stops `old` if it may go first. `leaves`: it moves to another host."""
    if like is None and not slots.current(old) and slots.must_empty(slot):
        for task in slots.wanted.pop(slot):  # the next one is made when these have ended
            stop_task(draft, task, why)
        slots.gaps.add(slot)
        return
    new_task = create_task(
        draft, slots.service, slot, like=like, inherits="" if leaves else _inherits_from(slots, slot)
    )
    is_superfluous = len(slots.wanted[slot]) > 1 and not serving(old)  # an even older task of the slot serves, or will
    keeps_old_as_fallback = slots.in_doubt and like is None and not slots.current(old)
    if _stops_first(slots, old, leaves) or not (assigned(old) or keeps_old_as_fallback) or ended(old) or is_superfluous:
        stop_task(draft, old, why)
        slots.wanted[slot] = [*slots.wanted[slot][:-1], new_task]
    else:
        slots.wanted[slot] = [*slots.wanted[slot], new_task]


def _stops_first(slots: Slots, old: objects.Task, leaves: bool = False) -> bool:
    """Returns whether the old task must end before the new one starts, because it keeps data or must be alone in its
    slot. False while the new image is unknown, since the new task could not start anyway."""
    must_be_alone = stops_first(spec_of(old)) or slots.service.spec.HasField("stateful")
    must_be_alone = must_be_alone or (slots.takes_first_data and not leaves)
    return (must_be_alone or (not leaves and _passes_local_data(slots, old))) and bool(slots.service.image_digest)


def _passes_local_data(slots: Slots, old: objects.Task) -> bool:
    """Returns whether the old task passes host-local data to the next one; never with start-first or blue/green."""
    in_layer = old.status.written == objects.TaskStatus.WRITTEN_DATA and _is_only_restarted(slots, old)
    return not _must_start_first(slots) and (in_layer or has_local_mounts(old))


def _is_only_restarted(slots: Slots, old: objects.Task) -> bool:
    """Returns whether the service's versions since that of the old task only restart the same container."""
    return created_generation(slots.service) <= old.generation < slots.service.generation


def _waits_for_image(draft: Draft, slots: Slots, old: objects.Task) -> bool:
    """Returns whether a stop-first task should keep serving while its host fetches the new image. The wait is
    limited, since the host may lack the space, and is skipped in a rollback, which is urgent."""
    service = slots.service
    stop_first = slots.stop_first or _stops_first(slots, old)
    if not stop_first or not serving(old) or not rollout_unfinished(service) or service.rollout.back_to:
        return False
    until_unix_ms = service.rollout.started_unix_ms + IMAGE_WAIT_MS_MAX
    if draft.now_unix_ms >= until_unix_ms or not is_fetching_images(draft.store, service, old.node_id):
        return False
    draft.wake_at(until_unix_ms)
    return True


def _holds_port(old: objects.Task, newest: objects.Task, nodes: Mapping[str, objects.Node]) -> bool:
    """Returns whether the new task waits for a host-mode port that stopping the old task would free."""
    if not hindered_by(newest, PORT_TAKEN) or _is_draining(old, nodes):
        return False
    return any(clash(port, other) for port in host_ports(spec_of(old)) for other in host_ports(spec_of(newest)))


def _may_hold_address(slots: Slots, old: objects.Task, newest: objects.Task) -> bool:
    """Returns whether the new version may have failed because the old task holds a port in their shared network."""
    container = spec_of(old).container
    last_task = slots.last_started.get(old.slot, old)
    if not newest.attempt or last_task.generation == old.generation or not ended(last_task) or _must_start_first(slots):
        return False
    if container.network_of:
        return last_task.shares_with == old.shares_with
    return container.host_network and last_task.node_id == old.node_id


def _must_start_first(slots: Slots) -> bool:
    return slots.limits.config.order == objects.UPDATE_ORDER_START_FIRST or slots.service.HasField("traffic")


def _holds_devices(draft: Draft, old: objects.Task, newest: objects.Task, nodes: Mapping[str, objects.Node]) -> bool:
    """Returns whether the new task waits for devices that stopping the old task would free."""
    node = nodes.get(old.node_id)
    if not old.devices or node is None or not hindered_by(newest, DEVICES_HELD) or _is_draining(old, nodes):
        return False
    others = (task for task in draft.store.table(objects.Task).by("node", old.node_id) if task.meta.id != old.meta.id)
    return has_devices(node, others, spec_of(newest).resources.devices)


def _why_replaced(slots: Slots, task: objects.Task, newest: objects.Task, nodes: Mapping[str, objects.Node]) -> str:
    if task.generation != newest.generation:
        return "replaced by a newer version"
    if _is_draining(task, nodes):
        return f"drain of {nodes[task.node_id].meta.name}"
    return newest.move.why or slots.misfits.get(task.meta.id) or "replaced"


def _must_leave(slots: Slots, task: objects.Task, nodes: Mapping[str, objects.Node]) -> bool:
    return task.meta.id in slots.misfits or _is_draining(task, nodes)


def _is_draining(task: objects.Task, nodes: Mapping[str, objects.Node]) -> bool:
    node = nodes.get(task.node_id)
    return node is not None and node.availability == objects.AVAILABILITY_DRAINING
