"""Decides which ready hosts the overlay does not reach, and gives them the condition `unreachable`. Pure.

An answered probe proves that packets pass both ways, and an unanswered one may only show a firewall in front of the
responder. So a host is unreachable only if its probes of most hosts fail, and also their probes of it.
"""

from __future__ import annotations

from collections import Counter

from daemon.leader.reports.conditions import DEAD_PATH_KINDS
from daemon.node.host.conditions import is_unreachable
from daemon.state.draft import Draft
from proto import objects_pb2 as objects
from proto.rules.paths import UNREACHABLE
from raft.store import Store

OWN_PATHS_MAX = 16  # this many dead paths count as most, since a host in a large cluster reports only some
_TAKES_NO_TASKS = (objects.AVAILABILITY_CORDONED, objects.AVAILABILITY_DRAINING)
READY_MS_MIN = 15_000  # until a host has been ready this long, failed probes may date from when it was down
UNREACHABLE_MESSAGE = "tasks on it cannot be reached from most other hosts; it gets no new tasks and no traffic"


def concerns_reachability(node: objects.Node) -> bool:
    return any(condition.kind == UNREACHABLE or condition.kind in DEAD_PATH_KINDS for condition in node.conditions)


def plan_reachability(draft: Draft) -> None:
    nodes = draft.store.table(objects.Node)
    unreachable_ids = unreachable_hosts(draft.store, draft.now_unix_ms)
    for node in nodes.where(concerns_reachability):
        if is_unreachable(node) == (node.meta.id in unreachable_ids):
            continue
        conditions = draft.edit(node).conditions
        if node.meta.id in unreachable_ids:
            conditions.add(kind=UNREACHABLE, message=UNREACHABLE_MESSAGE, since_unix_ms=draft.now_unix_ms)
        else:
            del conditions[[condition.kind for condition in conditions].index(UNREACHABLE)]


def unreachable_hosts(store: Store, now_unix_ms: int) -> set[str]:
    """Returns the ids of the unreachable hosts.

    Returns none if they are over half of the hosts, since then the fault is the network's, or if no other host takes
    tasks.
    """
    nodes = store.table(objects.Node)
    ready_nodes = nodes.where(_is_ready)
    long_ready_ids = {node.meta.id for node in ready_nodes if node.state_since_unix_ms + READY_MS_MIN <= now_unix_ms}
    reporters = [node for node in nodes.where(concerns_reachability) if node.meta.id in long_ready_ids]
    failed_probe_counts = Counter(peer_id for node in reporters for peer_id in _dead_paths(node))
    majority = (len(ready_nodes) - 1) // 2 + 1

    def is_cut_off(node: objects.Node) -> bool:
        if is_unreachable(node):  # other hosts' probe results are lost when their daemons restart
            return len(_dead_paths(node)) >= min(majority, OWN_PATHS_MAX)
        return (
            len(_dead_paths(node) & long_ready_ids) >= min(majority, OWN_PATHS_MAX)
            and failed_probe_counts[node.meta.id] >= majority
        )

    isolated_nodes = list(filter(is_cut_off, reporters))
    if len(isolated_nodes) == len(ready_nodes) == 2:  # with two hosts, probes cannot show which one is at fault
        newer_node = max(isolated_nodes, key=lambda node: (node.meta.created_unix_ms, node.network.ordinal))
        isolated_nodes = list(filter(is_unreachable, isolated_nodes)) or ([newer_node] if len(nodes) == 2 else [])
    ids = {node.meta.id for node in isolated_nodes}
    others_serve = any(node.meta.id not in ids and node.availability not in _TAKES_NO_TASKS for node in ready_nodes)
    return ids if others_serve and 2 * len(ids) <= len(ready_nodes) else set()


def _dead_paths(node: objects.Node) -> set[str]:
    return {condition.node_id for condition in node.conditions if condition.kind in DEAD_PATH_KINDS}


def _is_ready(node: objects.Node) -> bool:
    return node.state == objects.NODE_STATE_READY
