"""The feature level of a cluster, as its store has it."""

from __future__ import annotations

from google.protobuf.message import DecodeError

from proto import objects_pb2 as objects
from proto.store_pb2 import Transaction
from raft.features import CLUSTERS, level
from raft.store import Store


def feature_level_of(store: Store) -> int:
    """The cluster's level; 1 while there is no cluster yet."""
    return max((level(cluster.feature_level) for cluster in store.table(objects.Cluster)), default=1)


def raises_to(transaction: Transaction) -> int:
    """The level that a transaction gives the cluster; 0 where it writes no Cluster."""
    found = 0
    for operation in transaction.operations:
        if operation.table == CLUSTERS and operation.object:
            try:
                found = max(found, level(objects.Cluster.FromString(operation.object).feature_level))
            except DecodeError:
                continue  # which applying refuses
    return found


def too_early(store: Store, transaction: Transaction) -> str:
    """Why a leader must not propose a transaction as yet, in words; empty where it may."""
    needed = level(transaction.feature_level)
    if needed == 1 or needed <= max(feature_level_of(store), raises_to(transaction)):
        return ""
    return (
        f"the change needs feature level {needed}, the cluster is at {feature_level_of(store)}: "
        "upgrade fairway on the hosts that run an older build (`fairway host ls -o wide` shows them)"
    )
