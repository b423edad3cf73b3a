"""Passes a task's writable layer to its successor, wherever Docker would restart the same container. Pure.

One task at a time owns a layer, which `TaskStatus.written` shows. Its host keeps the layer until that is cleared.
"""

from __future__ import annotations

from collections.abc import Sequence

from daemon.state.draft import Draft
from daemon.state.tasks import age_key, done_well, ended, gone, layer_of, serving, wanted
from proto.objects_pb2 import HEALTH_UNHEALTHY, Service, Task, TaskStatus
from proto.rules.levels import LAYER_LEVEL
from raft.cluster_level import feature_level_of

SCRATCH_ATTEMPTS_MAX = 3  # failures in a row, after which the files may be their cause
SCAN_WAIT_MS_MAX = 10_000
SCAN_AGE_MS_MAX = 30_000


def mark_restarted(before: Service, after: Service, recreates: bool = False) -> None:
    """Makes the next version differ from this one, in place, so that none of the running tasks is taken into it."""
    after.spec.restarted = before.generation + 1
    after.restart_of = 0 if recreates else created_generation(before)


def created_generation(service: Service) -> int:
    """Returns the generation since which the service has only been restarted."""
    return (service.spec.restarted == service.generation and service.restart_of) or service.generation


def is_worth_keeping(status: TaskStatus, attempt: int) -> bool:
    """Returns whether the next run should get the layer. Data stay even if they make it fail."""
    if status.written == status.WRITTEN_SCRATCH:
        return status.health != HEALTH_UNHEALTHY and attempt <= SCRATCH_ATTEMPTS_MAX
    return status.written == status.WRITTEN_DATA


def waits_for_scan(draft: Draft, task: Task) -> bool:
    """Asks the host whether a task that is about to be replaced has data, and returns whether that is still open."""
    if ended(task) or not task.status.up_unix_ms or task.status.written == TaskStatus.WRITTEN_DATA:
        return False
    is_recent = 0 <= draft.now_unix_ms - task.scan_asked_unix_ms < SCAN_AGE_MS_MAX
    if not is_recent and feature_level_of(draft.store) >= LAYER_LEVEL:
        (task := draft.edit(task)).scan_asked_unix_ms = draft.now_unix_ms
    return _is_being_scanned(draft, task)


def _is_being_scanned(draft: Draft, task: Task) -> bool:
    until_unix_ms = task.scan_asked_unix_ms + SCAN_WAIT_MS_MAX
    if task.status.scan_answered_unix_ms == task.scan_asked_unix_ms or draft.now_unix_ms >= until_unix_ms:
        return False
    draft.wake_at(until_unix_ms)
    return True


def layer_owner(draft: Draft, task: Task, image_digest: str) -> Task | None:
    """Returns the earlier task whose layer this one would take over on the same host, once that task is gone."""

    def may_leave_layer(other: Task) -> bool:
        if ended(other):
            return is_worth_keeping(other.status, task.attempt)
        return other.status.written == TaskStatus.WRITTEN_DATA or _is_being_scanned(draft, other)

    earlier = [each for each in draft.tasks_of(task.service_id, (task.slot,)) if not wanted(each)]
    if not earlier or feature_level_of(draft.store) < LAYER_LEVEL:
        return None
    created = created_generation(draft.get(Service, task.service_id) or Service())
    same = (each for each in earlier if min(each.generation, created) == min(task.generation, created))
    owners = (each for each in same if each.image_digest == image_digest and may_leave_layer(each))
    return max(owners, key=age_key, default=None)


def take_layer(draft: Draft, task: Task) -> None:
    """Gives a task that has just got its host and image, in place, the layer that waits for it there."""
    owner = layer_owner(draft, task, task.image_digest)
    if owner is not None and owner.node_id == task.node_id and gone(owner):
        task.layer, task.status.written = layer_of(owner), owner.status.written
        draft.edit(owner).status.ClearField("written")


def give_up_layers(draft: Draft, tasks: Sequence[Task]) -> None:
    """Gives up the layers of slots in which a later task works without them."""
    if not (owners := [each for each in tasks if gone(each) and each.status.written and not wanted(each)]):
        return
    working = {each.slot for each in tasks if serving(each) or (wanted(each) and done_well(each))}
    for owner in owners:
        if owner.slot in working and not draft.full:
            draft.edit(owner).status.ClearField("written")
