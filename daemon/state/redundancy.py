"""Decides whether the cluster has enough hosts of role voter to survive the loss of one. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from proto import objects_pb2 as objects
from proto.rules.paths import zone_of
from raft.store import Store

REDUNDANT_VOTERS_MIN = 3
NOT_REDUNDANT = "the cluster no longer survives the loss of a host"


def add_voter_advice(nodes: Iterable[objects.Node]) -> str:
    """Returns how to add a host that may vote: by promoting the most suitable worker, or else by a join."""
    all_nodes = list(nodes)
    zones = {zone_of(node) for node in all_nodes if node.role == objects.NODE_ROLE_VOTER}

    def drawbacks(node: objects.Node) -> tuple[bool, bool, bool, bool, str]:
        is_unreachable = not node.public_address and zone_of(node) not in zones
        # A host with `remove_after_ms` is temporary: it is removed once it has been down for that long.
        is_leaving = node.availability == objects.AVAILABILITY_DRAINING or bool(node.remove_after_ms)
        return (
            node.state != objects.NODE_STATE_READY,
            is_unreachable,
            bool(node.reserved_for),
            is_leaving,
            node.meta.name,
        )

    live_nodes = (node for node in all_nodes if node.state != objects.NODE_STATE_DOWN)
    if worker := min(
        (other for other in live_nodes if other.role == objects.NODE_ROLE_WORKER), key=drawbacks, default=None
    ):
        return f"make a worker a voter with `fairway host promote {worker.meta.name}`"
    return "join a host with a token from `fairway host token create --role voter`"


def missing_voter_advice(nodes: Iterable[objects.Node]) -> str:
    return f"bring the voters back that are down, or {add_voter_advice(nodes)}"


def removal_ends_redundancy(store: Store, node: objects.Node) -> bool:
    """Returns whether too few hosts can vote once `node` is removed, although there are enough now."""
    voter_ids = [other.meta.id for other in store.table(objects.Node) if other.role == objects.NODE_ROLE_VOTER]
    return len(voter_ids) == REDUNDANT_VOTERS_MIN and node.meta.id in voter_ids
