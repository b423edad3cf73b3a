"""Decides whether the cluster has enough hosts of role voter to survive the loss of one. Pure."""

from __future__ import annotations

from proto import objects_pb2 as objects
from raft.store import Store

REDUNDANT_VOTERS_MIN = 3
NOT_REDUNDANT = "the cluster no longer survives the loss of a host"
ADD_VOTER_ADVICE = (
    "join a host with a token from `fairway token create --role voter`; a worker must first be drained and run "
    "`fairway leave`"
)


def removal_ends_redundancy(store: Store, node: objects.Node) -> bool:
    """Returns whether too few hosts can vote once `node` is removed, and enough can now."""
    able = [each.meta.id for each in store.table(objects.Node) if each.role == objects.NODE_ROLE_VOTER]
    return len(able) == REDUNDANT_VOTERS_MIN and node.meta.id in able
