"""Data from one task to the next: who must have ended before another may open it, and on which host it is. Pure.

Two tasks never have the same data open while one of them is being stopped, whichever services they are of. Volumes
without a name are taken over by the next task of the slot, where that is on the same host.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from daemon.state.cordons import comes_back
from daemon.state.draft import Draft
from daemon.state.services import volume_of
from daemon.state.task_spec import spec_of
from daemon.state.tasks import (
    age_key,
    assigned,
    data_mounts,
    ended,
    gone,
    has_local_data,
    named_volumes,
    wanted,
)
from proto import objects_pb2 as objects

Mounts = Mapping[str, Sequence[objects.Mount]]


def waits_for_holder(
    draft: Draft, task: objects.Task, volumes: Sequence[objects.Volume], nodes: Mapping[str, objects.Node]
) -> str:
    """Which task that is being stopped has data of `task` open still, in words; empty where none has."""
    mounts: dict[str, Mounts] = {}  # by task

    def mounts_of(each: objects.Task, volume: objects.Volume) -> Sequence[objects.Mount]:
        if each.meta.id not in mounts:
            mounts[each.meta.id] = _mounts(draft, each)
        return mounts[each.meta.id].get(volume.meta.id, ())

    stopping = {
        node_id: list(_stopping(draft, draft.store.table(objects.Task).by("node", node_id), task, nodes))
        for node_id in {volume.node_id for volume in volumes}
    }
    for volume in volumes:
        for other in stopping[volume.node_id]:
            own, theirs = mounts_of(task, volume), mounts_of(other, volume)
            if theirs and not all(mount.read_only for mount in (*own, *theirs)):  # nobody minds who else reads
                return _message(other, nodes, f"both use volume {volume.meta.name}")
    paths = data_mounts(spec_of(task))
    if paths:
        of_app = draft.store.table(objects.Task).by("app", (task.meta.tenant, task.app))
        for other in _stopping(draft, of_app, task, nodes):
            common = [path for path in data_mounts(spec_of(other)) if any(_overlap(path, own) for own in paths)]
            if common:
                return _message(other, nodes, f"both use {common[0]} of their host")
    return ""


def home_of(draft: Draft, task: objects.Task, nodes: Mapping[str, objects.Node]) -> tuple[str, objects.Task | None]:
    """The host with the data that `task` may take over, where that takes tasks or is about to again; and the task that
    still has them."""
    before = _last_that_ran(draft, task) if task.inherits else None
    if before is None or not has_local_data(before):
        return "", None
    node = nodes.get(before.node_id)
    if node is None:
        return "", None
    if (node.state, node.availability) != (objects.NODE_STATE_READY, objects.AVAILABILITY_ACTIVE) and not comes_back(
        node
    ):
        return "", None
    return before.node_id, None if gone(before) else before


def waits_to_inherit(before: objects.Task, nodes: Mapping[str, objects.Node]) -> str:
    """Why the next task of a slot waits for `before`, which is being stopped."""
    return _message(before, nodes, "it takes over the data of its volumes without a name")


def inherited(draft: Draft, task: objects.Task, node_id: str) -> str:
    """The first task that had the volumes without a name which `task` takes over on that host; empty: none."""
    before = _last_that_ran(draft, task) if task.inherits else None
    if before is None or before.node_id != node_id or not before.status.keeps_data or not gone(before):
        return ""
    return before.inherits or before.meta.id


def _last_that_ran(draft: Draft, task: objects.Task) -> objects.Task | None:
    """The newest of the slot's earlier tasks that was started."""
    tasks = draft.tasks_of(task.service_id, (task.slot,))
    ran = [each for each in tasks if each.meta.id != task.meta.id and assigned(each) and each.status.started_unix_ms]
    return max(ran, key=age_key, default=None)


def _stopping(
    draft: Draft, stored: Iterable[objects.Task], task: objects.Task, nodes: Mapping[str, objects.Node]
) -> Iterable[objects.Task]:
    """Tasks that are told to stop and have not ended, on hosts that are up."""
    for each in stored:
        other = draft.get(objects.Task, each.meta.id)
        if other is None or wanted(other) or gone(other) or other.meta.id == task.meta.id:
            continue
        node = nodes.get(other.node_id)
        if node is not None and node.state != objects.NODE_STATE_DOWN:
            yield other


def _mounts(draft: Draft, task: objects.Task) -> Mounts:
    """Where a task has volumes, by whatever names: by volume id."""
    ids = {}
    for name in named_volumes(spec_of(task)):
        volume = volume_of(draft.store, task.meta.tenant, task.app, spec_of(task), name)
        if volume is not None:
            ids[name] = volume.meta.id
    found: dict[str, list[objects.Mount]] = {}
    for mount in spec_of(task).container.mounts:
        if mount.source in ids:
            found.setdefault(ids[mount.source], []).append(mount)
    return found


def _overlap(one: str, other: str) -> bool:
    return one == other or one.startswith(f"{other}/") or other.startswith(f"{one}/")


def _message(other: objects.Task, nodes: Mapping[str, objects.Node], why: str) -> str:
    name = f"{other.app}/{other.meta.name}"
    state = "been cleaned up" if ended(other) else "ended"
    return f"waits until {name} has {state} on {nodes[other.node_id].meta.name}: {why}"
