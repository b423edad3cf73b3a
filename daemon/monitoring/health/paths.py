"""Decides which host to name for the paths between hosts that fail their probes. Pure."""

from __future__ import annotations

from collections import defaultdict
from typing import NamedTuple

from daemon.leader.reports.conditions import BLOCKED_PATH_KINDS, PATH_KINDS
from proto import objects_pb2 as objects
from raft.store import Store


class FailingPath(NamedTuple):
    peer_id: str
    kind: str  # of the condition

    @property
    def is_blocked(self) -> bool:
        return self.kind in BLOCKED_PATH_KINDS


def failing_paths(store: Store) -> dict[str, set[FailingPath]]:
    """Returns the failing paths between ready hosts, each under the id of the end that has more of them."""
    nodes = store.table(objects.Node)
    ends: dict[str, set[FailingPath]] = defaultdict(set)
    for node in nodes.where(_reports_paths):
        for each in node.conditions:
            if each.kind in PATH_KINDS and (peer := nodes.get(each.node_id)) and peer.state == objects.NODE_STATE_READY:
                ends[node.meta.id].add(FailingPath(peer.meta.id, each.kind))
                ends[peer.meta.id].add(FailingPath(node.meta.id, each.kind))
    rank = {node_id: (len({each.peer_id for each in paths}), node_id) for node_id, paths in ends.items()}
    return {
        node_id: own
        for node_id, paths in ends.items()
        if (own := {each for each in paths if rank[each.peer_id] < rank[node_id]})
    }


def _reports_paths(node: objects.Node) -> bool:
    return node.state == objects.NODE_STATE_READY and any(each.kind in PATH_KINDS for each in node.conditions)
