"""Chooses the slots that get a service's new version next. Pure.

- An update replaces as many ready tasks at a time as the service sets (default one). A new task that fails halts it, or
  triggers the service's failure action.
- Nothing is replaced until the new version's dependencies have succeeded in their current version, or while a migration
  runs.
- Tasks with a `primary` probe are updated one at a time while all others are ready, and the primary last, after it has
  handed its role over (daemon/state/slots/primaries.py).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Set

from daemon.leader.orchestration.services.replacement import (
    replace_task,
)
from daemon.leader.orchestration.services.rollout import (
    RolloutProgress,
    advance,
    end_split,
    rollout_unfinished,
    set_waiting_message,
)
from daemon.leader.orchestration.services.slots import Slots, mark_dirty
from daemon.leader.orchestration.services.stopping import restores_older_tasks
from daemon.state.draft import CHANGES_MAX, Draft
from daemon.state.images import is_fetching_images
from daemon.state.slots.budget import update_wait
from daemon.state.slots.layers import waits_for_scan
from daemon.state.slots.primaries import claims_role
from daemon.state.tasks.lifecycle import (
    assigned,
    ended,
    is_completed,
    serving,
    settled,
    settled_at_unix_ms,
)
from daemon.state.tasks.services import (
    is_global,
)
from daemon.state.tasks.spec import spec_of
from daemon.state.tasks.update_order import asks_stop_first
from proto import objects_pb2 as objects
from proto.rules.primary import has_primary_probe

IMAGE_WAIT_MS_MAX = 120_000  # how long after its start a rollout waits for a host to fetch the new image


def plan_update(draft: Draft, slots: Slots, closed: Mapping[int, str]) -> None:
    """Starts replacing outdated tasks. `closed`: see `closed_slots`."""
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
    counts = _counts(draft, slots, len(outdated_slots), unsettled_count, skipped_slots)
    settled_unix_ms = slots.service.rollout.settled_unix_ms or draft.now_unix_ms
    if not advance(draft, slots.service, slots.limits, counts) or slots.halted:
        return
    slots_left = slots.limits.limit - counts.fresh - len(slots.gaps)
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
        if _costs_a_ready_task(slots, slot) and unsettled_count + slots.cut_off_count >= slots.limits.at_once:
            return
        has_turn = not claims_role(old) or counts.outdated <= primary_count
        if reason := update_wait(draft, slots.service, old) if has_turn else "waits until the standbys are updated":
            set_waiting_message(draft, slots.service, reason)
            keep_delay_elapsed()
            return
        unsettled_count += 1
        slots_left -= 1
        database = ", and stopped first, since a volume has a database" * slots.inheritance(slot).has_database
        replace_task(draft, slots, slot, old, None, f"replaced by a newer version{database}")


def _waits_for_scans(draft: Draft, slots: Slots, next_slots: Iterable[int]) -> bool:
    """Returns whether hosts have yet to report if the tasks to replace next have data, and so must stop first."""
    is_scan_pending = False
    for old in (slots.wanted[slot][-1] for slot in next_slots):
        if slots.inheritance(old.slot).needs_scan(old):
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
    is_running = assigned(old) and not ended(old)
    return slots.must_empty(slot) or (is_running and slots.inheritance(slot).ends_first_in_update(old))


def _costs_a_ready_task(slots: Slots, slot: int) -> bool:
    """Returns whether updating the slot counts against `parallelism`. A task that is being moved counts too."""
    tasks = slots.wanted[slot]
    return any(
        serving(task) for task in tasks if asks_stop_first(slots.service) or task.generation == tasks[-1].generation
    )


def _counts(
    draft: Draft, slots: Slots, outdated_count: int, unsettled_count: int, skipped_slots: Set[int]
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
        slots=slots.count,
        fresh=len(newest) - outdated_count + slots.clean_fresh,
        outdated=outdated_count + len(slots.partition.clean) - slots.clean_fresh,
        unsettled=unsettled_count,
        replacing=sum(
            len(tasks) > 1
            and slots.current(tasks[-1])
            and slot not in skipped_slots
            and not slots.older_tasks_end_unix_ms
            for slot, tasks in slots.wanted.items()
        ),
        all_ready=ready_count == slots.count,
    )


def _waits_for_image(draft: Draft, slots: Slots, old: objects.Task) -> bool:
    """Returns whether a stop-first task should keep serving while its host fetches the new image. The wait is
    limited, since the host may lack the space, and is skipped in a rollback, which is urgent."""
    service = slots.service
    if not serving(old) or not rollout_unfinished(service) or service.rollout.back_to:
        return False
    if not slots.inheritance(old.slot).ends_first_in_update(old):
        return False
    until_unix_ms = service.rollout.started_unix_ms + IMAGE_WAIT_MS_MAX
    if draft.now_unix_ms >= until_unix_ms or not is_fetching_images(draft.store, service, old.node_id):
        return False
    draft.wake_at(until_unix_ms)
    return True
