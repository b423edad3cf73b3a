"""Finds the slots and hosts that are disconnected with kept tasks (`on_disconnect: keep`). Pure."""

from __future__ import annotations

from collections.abc import Iterable

from daemon.state.pending_reasons import ZONE_LABEL
from daemon.state.tasks import alive, kept
from proto import objects_pb2 as objects
from raft.store import Store


def kept_slots(tasks: Iterable[objects.Task]) -> set[int]:
    """Returns the slots of one service that have a kept task and no live one."""
    tasks = list(tasks)
    slots = {task.slot for task in tasks if kept(task)}
    return slots - {task.slot for task in tasks if alive(task)} if slots else slots


def disconnected_hosts(store: Store) -> set[str]:
    """Returns the ids of the hosts that are down with kept tasks, and of other down hosts in their zones."""
    nodes = store.table(objects.Node)
    keeping = {task.node_id for task in store.table(objects.Task).where(kept)}
    zones = {node.meta.labels.get(ZONE_LABEL) for node in filter(None, map(nodes.get, keeping))} - {None}
    down = nodes.where(_is_down) if keeping else ()
    return {node.meta.id for node in down if node.meta.id in keeping or node.meta.labels.get(ZONE_LABEL) in zones}


def _is_down(node: objects.Node) -> bool:
    return node.state == objects.NODE_STATE_DOWN
