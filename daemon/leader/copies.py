"""Tells a copy of a host, such as a cloned disk, from the host itself. Both have the same key. Pure.

A host that moves or restarts no longer speaks in its old session. If that goes on beside a new one from another
machine, there are two. The leader keeps the one that it had, and refuses the other even while that one is down: the
data of the two have gone different ways.
"""

from __future__ import annotations

from daemon.state.draft import Draft
from proto import objects_pb2 as objects
from proto.host_pb2 import HostReport

NOTED_EVERY_MS = 300_000
GONE_AFTER_MS = 3 * NOTED_EVERY_MS  # then it is no longer reported, but still refused


def may_be_copy(in_session: HostReport, first: HostReport) -> bool:
    """Returns whether two first reports may be from different machines."""
    elsewhere = (in_session.address, in_session.machine_id) != (first.address, first.machine_id)
    return elsewhere and in_session.started_unix_ms != first.started_unix_ms


def is_known_copy(node: objects.Node, first: HostReport) -> bool:
    return node.HasField("copy") and (node.copy.address, node.copy.machine_id) == (first.address, first.machine_id)


def plan_copy_seen(draft: Draft, node_id: str, first: HostReport) -> None:
    node = draft.store.get(objects.Node, node_id)
    if node is None or (is_known_copy(node, first) and draft.now_unix_ms - node.copy.seen_unix_ms < NOTED_EVERY_MS):
        return
    copy = objects.NodeCopy(address=first.address, machine_id=first.machine_id, seen_unix_ms=draft.now_unix_ms)
    draft.edit(node).copy.CopyFrom(copy)


def has_running_copy(node: objects.Node) -> bool:
    return bool(node.copy.seen_unix_ms)


def plan_copies_gone(draft: Draft) -> None:
    for node in draft.store.table(objects.Node).where(has_running_copy):
        if draft.now_unix_ms - node.copy.seen_unix_ms > GONE_AFTER_MS:
            draft.edit(node).copy.seen_unix_ms = 0


def copy_text(node: objects.Node) -> str:
    return f"another machine, at {node.copy.address}, has the key of {node.meta.name} and gets no tasks"


def copy_advice(name: str) -> str:
    return (
        "on the copy, run `fairway leave` and join it as a new host; if it is to take the place of the other, switch "
        f"that off and join with a token from `fairway token create --replace {name}`"
    )
