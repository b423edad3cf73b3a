"""Hands data from one task to the next: decides which task must end first, and which host has the data. Pure.

Two tasks never have the same data open while one of them is being stopped, even if they belong to different
services. The next task of a slot takes over its anonymous volumes and its writable layer if it is on the same host.

A volume's holder is the task that last mounted it. A task is *gone* once its host has cleaned it up, so that only its
record is left. A host is *temporarily cordoned* during maintenance or a shutdown. A task's `inherits` is set if it is
to take over its predecessor's data, and `status.keeps_data` if it has anonymous volumes. A *blank* volume has never
been written to.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

from daemon.node.config.sections import TimingConfig
from daemon.state.anonymous_volumes import follow_tasks, holder_of, is_renewed
from daemon.state.cordons import cordons_of, is_temporarily_cordoned
from daemon.state.draft import Draft
from daemon.state.layers import layer_owner
from daemon.state.services import volume_of
from daemon.state.task_spec import spec_of
from daemon.state.tasks import (
    age_key,
    assigned,
    data_mounts,
    ended,
    gone,
    has_layer_data,
    has_local_data,
    has_local_mounts,
    may_stay_for_layer,
    named_volumes,
    wanted,
)
from proto import objects_pb2 as objects

Mounts = Mapping[str, Sequence[objects.Mount]]


def waits_for_holder(
    draft: Draft, task: objects.Task, volumes: Sequence[objects.Volume], nodes: Mapping[str, objects.Node]
) -> str:
    """Returns a message naming a stopping task that still has `task`'s data open; empty if there is none."""
    mounts: dict[str, Mounts] = {}  # by task

    def mounts_of(mounting_task: objects.Task, volume: objects.Volume) -> Sequence[objects.Mount]:
        if mounting_task.meta.id not in mounts:
            mounts[mounting_task.meta.id] = _mounts(draft, mounting_task)
        return mounts[mounting_task.meta.id].get(volume.meta.id, ())

    stopping_by_node = {
        node_id: list(_stopping_tasks(draft, draft.store.table(objects.Task).by("node", node_id), task, nodes))
        for node_id in {volume.node_id for volume in volumes}
    }
    for volume in volumes:
        for other in stopping_by_node[volume.node_id]:
            task_mounts = mounts_of(task, volume)
            other_mounts = mounts_of(other, volume)
            # Read-only mounts do not conflict with each other.
            if other_mounts and not all(mount.read_only for mount in (*task_mounts, *other_mounts)):
                return _wait_message(other, nodes, f"both use volume {volume.meta.name}")
    paths = data_mounts(spec_of(task))
    if paths:
        app_tasks = draft.store.table(objects.Task).by("app", (task.meta.tenant, task.app))
        for other in _stopping_tasks(draft, app_tasks, task, nodes):
            shared_paths = [
                path for path in data_mounts(spec_of(other)) if any(_overlap(path, task_path) for task_path in paths)
            ]
            if shared_paths:
                return _wait_message(other, nodes, f"both use {shared_paths[0]} of their host")
    return ""


def data_host(
    draft: Draft,
    task: objects.Task,
    image_digest: str,
    anonymous: Sequence[objects.Volume],
    nodes: Mapping[str, objects.Node],
) -> tuple[str, objects.Task | None]:
    """Returns the host with data that `task` may take over, if it accepts tasks or soon will again, and the task
    that still holds the data. `anonymous` has the volumes that are available to it."""
    candidates = [(volume.node_id, holder_of(draft, volume)) for volume in anonymous]
    predecessor = _last_that_ran(draft, task) if task.inherits else None
    if predecessor is not None and has_local_mounts(predecessor):
        candidates.append((predecessor.node_id, None if gone(predecessor) else predecessor))
    awaited_hosts = {node_id for node_id, _ in candidates}
    hosts_with_volumes = {volume.node_id for volume in anonymous if not volume.anonymous.blank}
    hosts_with_data = {*hosts_with_volumes}
    if (owner := layer_owner(draft, task, image_digest)) is not None:
        candidates.append((owner.node_id, None if gone(owner) else owner))
        if has_local_data(owner):
            awaited_hosts.add(owner.node_id)
        if has_layer_data(owner):
            hosts_with_data.add(owner.node_id)
    for node_id, _ in candidates:
        node = nodes.get(node_id, objects.Node())
        accepts_tasks = node.state == objects.NODE_STATE_READY and node.availability == objects.AVAILABILITY_ACTIVE
        is_active = node.availability == objects.AVAILABILITY_ACTIVE
        stays = is_active and (node_id in hosts_with_data or node.was_shut_down) and may_stay_for_layer(spec_of(task))
        was_moving = node_id in hosts_with_volumes and _was_lost_during_drain(node) and follow_tasks(draft.store)
        may_return = (stays or was_moving) and waits_for_return(draft, node)
        if accepts_tasks or (node_id in awaited_hosts and (is_temporarily_cordoned(node) or may_return)):
            return node_id, next(
                (holder for host, holder in candidates if host == node_id and holder is not None), None
            )
    return "", None


def _was_lost_during_drain(node: objects.Node) -> bool:
    """Returns False for a host that was drained only after its loss, which tells its tasks not to wait for it."""
    drains = [cordon for cordon in cordons_of(node) if cordon.availability == objects.AVAILABILITY_DRAINING]
    return any(cordon.since_unix_ms < node.state_since_unix_ms for cordon in drains)


def waits_for_return(draft: Draft, node: objects.Node) -> bool:
    """Returns whether the host is down, and tasks still wait for the data that it has."""
    if node.state != objects.NODE_STATE_DOWN:
        return False
    wait_s = node.data_wait_s if node.HasField("data_wait_s") else TimingConfig.host_data_wait_s
    until_unix_ms = node.state_since_unix_ms + 1000 * wait_s
    if waits := draft.now_unix_ms < until_unix_ms:
        draft.wake_at(until_unix_ms)
    return waits


def waits_to_inherit(predecessor: objects.Task, nodes: Mapping[str, objects.Node]) -> str:
    """Returns why the next task of a slot waits for `predecessor`, which is being stopped."""
    data_text = "the data of its volumes without a name" if predecessor.status.keeps_data else "its files"
    return _wait_message(predecessor, nodes, f"it takes over {data_text}")


def inherited_owner(draft: Draft, task: objects.Task, node_id: str) -> str:
    """Returns the id of the first task that had the anonymous volumes which `task` takes over on that host, or ""."""
    predecessor = _last_that_ran(draft, task) if task.inherits else None
    if (
        predecessor is None
        or predecessor.node_id != node_id
        or not predecessor.status.keeps_data
        or not gone(predecessor)
    ):
        return ""
    if is_renewed(draft, task) and predecessor.generation != task.generation:
        return ""
    return predecessor.inherits or predecessor.meta.id


def _last_that_ran(draft: Draft, task: objects.Task) -> objects.Task | None:
    """Returns the newest of the slot's earlier tasks that was started."""
    tasks = draft.tasks_of(task.service_id, (task.slot,))
    started_tasks = [
        other for other in tasks if other.meta.id != task.meta.id and assigned(other) and other.status.started_unix_ms
    ]
    return max(started_tasks, key=age_key, default=None)


def _stopping_tasks(
    draft: Draft, stored_tasks: Iterable[objects.Task], task: objects.Task, nodes: Mapping[str, objects.Node]
) -> Iterable[objects.Task]:
    """Yields the tasks that are to stop and are not yet cleaned up, on hosts that are up."""
    for stored_task in stored_tasks:
        other = draft.get(objects.Task, stored_task.meta.id)
        if other is None or wanted(other) or gone(other) or other.meta.id == task.meta.id:
            continue
        node = nodes.get(other.node_id)
        if node is not None and node.state != objects.NODE_STATE_DOWN:
            yield other


def _mounts(draft: Draft, task: objects.Task) -> Mounts:
    """Returns a task's mounts of named volumes by volume id, whatever names it uses for them."""
    ids = {}
    for name in named_volumes(spec_of(task)):
        volume = volume_of(draft.store, task.meta.tenant, task.app, spec_of(task), name)
        if volume is not None:
            ids[name] = volume.meta.id
    mounts_by_volume: dict[str, list[objects.Mount]] = {}
    for mount in spec_of(task).container.mounts:
        if mount.source in ids:
            mounts_by_volume.setdefault(ids[mount.source], []).append(mount)
    return mounts_by_volume


def _overlap(first: str, second: str) -> bool:
    return first == second or first.startswith(f"{second}/") or second.startswith(f"{first}/")


def _wait_message(other: objects.Task, nodes: Mapping[str, objects.Node], reason: str) -> str:
    name = f"{other.app}/{other.meta.name}"
    state = "been cleaned up" if ended(other) else "ended"
    return f"waits until {name} has {state} on {nodes[other.node_id].meta.name}: {reason}"
