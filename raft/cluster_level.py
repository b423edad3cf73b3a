"""Reads the cluster's feature level from the store, and checks transactions against it.

A "feature level" is a version number of the stored data and commands, which the cluster raises once all hosts support
it.
"""

from __future__ import annotations

from google.protobuf.message import DecodeError

from proto import objects_pb2 as objects
from proto.store_pb2 import Transaction
from raft.features import CLUSTERS, level
from raft.store import Store


def feature_level_of(store: Store) -> int:
    """Returns the cluster's feature level, or 1 if there is no cluster yet."""
    return max((level(cluster.feature_level) for cluster in store.table(objects.Cluster)), default=1)


def level_set_by(transaction: Transaction) -> int:
    """Returns the feature level that a transaction sets, or 0 if it writes no Cluster."""
    highest_level = 0
    for operation in transaction.operations:
        if operation.table == CLUSTERS and operation.object:
            try:
                highest_level = max(highest_level, level(objects.Cluster.FromString(operation.object).feature_level))
            except DecodeError:
                continue  # the store will refuse this transaction
    return highest_level


def feature_level_problem(store: Store, transaction: Transaction) -> str:
    """Returns why the cluster's feature level forbids the transaction, or an empty string if it does not."""
    required_level = level(transaction.feature_level)
    if required_level == 1 or required_level <= max(feature_level_of(store), level_set_by(transaction)):
        return ""
    return (
        f"the change needs feature level {required_level}, the cluster is at {feature_level_of(store)}: "
        "upgrade fairway on the hosts that run an older build (`fairway host ls -o wide` shows them)"
    )
