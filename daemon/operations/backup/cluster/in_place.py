"""Lets a host keep its name, labels and permissions when it restores a backup of its own cluster.

A restore creates a new node for the host, so these are copied from the backup's node of the same name.
"""

from __future__ import annotations

import contextlib
from copy import deepcopy
from dataclasses import dataclass
from typing import BinaryIO

from daemon.node.errors import Kind, Refused
from daemon.node.identity.authority import cluster_of
from daemon.node.ids import new_id
from proto import control_pb2 as control
from proto.formats.backup_file import BackupBroken
from proto.objects_pb2 import Node, Permission
from proto.store_pb2 import TransactionResult
from raft.backup import read_backup
from raft.store import Store
from raft.transaction import TransactionBuilder


@dataclass(frozen=True)
class FormerNode:
    """Holds what the backup records about this host."""

    permissions: list[Permission]


def find_former_node(
    request: control.RestoreRequest, backup: BinaryIO, name: str, cluster_id: str
) -> FormerNode | None:
    """Returns the backup's record of this host, if any, and adds the host's name and labels to the request.
    `cluster_id` is empty if unknown. Blocking. Raises Refused."""
    request.node_name = request.node_name or name
    store = Store()
    with contextlib.suppress(BackupBroken):  # the restore itself reports a broken backup
        header, snapshot = read_backup(backup)
        if cluster_id not in ("", header.cluster_id):
            raise Refused(
                f"cannot restore: the backup is of another cluster ({header.cluster_name}, {header.cluster_id}) than "
                f"this host ({cluster_id}). To use it all the same, run `fairway leave --force` first",
                Kind.NOT_POSSIBLE,
            )
        store.restore(snapshot.objects, snapshot.requests, snapshot.revision)
    backup.seek(0)
    if (node := store.table(Node).unique("name", request.node_name)) is None:
        return None
    request.labels.update({**node.meta.labels, **request.labels})
    permissions = [permission for permission in cluster_of(store).permissions if permission.node_id == node.meta.id]
    return FormerNode(permissions)


def restore_permissions(former_node: FormerNode, store: Store, node_id: str, now_unix_ms: int) -> None:
    """Gives the node its former permissions in the restored `store`, which is not on disk yet. Raises Refused."""
    cluster = deepcopy(cluster_of(store))
    for permission in map(deepcopy, former_node.permissions):
        permission.node_id = node_id
        if permission not in cluster.permissions:
            cluster.permissions.append(permission)
    transaction = TransactionBuilder().update(cluster).build(new_id(), "local/restore", now_unix_ms)
    result, _ = store.apply(transaction, store.revision + 1)
    if result.code != TransactionResult.OK:
        raise Refused(f"cannot restore: {result.message}", Kind.CONFLICT)
