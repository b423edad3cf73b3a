"""Computes and applies the deltas that WatchTasks sends with `changes_only`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from proto.control_pb2 import ListTasksReply
from proto.objects_pb2 import Task

_LISTS = ("tasks", "services", "nodes")


def task_order(task: Task) -> tuple[str, str, int, int]:
    return task.app, task.service, task.slot, task.meta.created_unix_ms


def changes_between(before: ListTasksReply, after: ListTasksReply) -> ListTasksReply:
    changes = ListTasksReply(partial=True, revision=after.revision, faults=after.faults)
    for name in _LISTS:
        versions = {item.meta.id: item.meta.version for item in getattr(before, name)}
        changed_items = [item for item in getattr(after, name) if versions.pop(item.meta.id, None) != item.meta.version]
        getattr(changes, name).extend(changed_items)
        changes.removed_ids.extend(versions)
    return changes


def full_listings(replies: Iterable[ListTasksReply]) -> Iterator[ListTasksReply]:
    """Yields a full listing for each reply of one stream. Daemons before 0.6.0 send only full listings."""
    listing = ListTasksReply()
    for reply in replies:
        listing = _apply_changes(listing, reply) if reply.partial else reply
        yield listing


def _apply_changes(before: ListTasksReply, changes: ListTasksReply) -> ListTasksReply:
    lists: dict[str, list[Any]] = {}
    for name in _LISTS:
        outdated_ids = {*changes.removed_ids, *(item.meta.id for item in getattr(changes, name))}
        lists[name] = [
            *(item for item in getattr(before, name) if item.meta.id not in outdated_ids),
            *getattr(changes, name),
        ]
    return ListTasksReply(
        tasks=sorted(lists["tasks"], key=task_order),
        services=lists["services"],
        nodes=sorted(lists["nodes"], key=lambda node: node.meta.id),
        revision=changes.revision,
        faults=changes.faults,
    )
