"""Decides how often each host sends a heartbeat. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from daemon.node.rpc.heartbeats import lengthened_heartbeat_ms
from proto import objects_pb2 as objects
from raft.store import Store


def heartbeat_ms_of(store: Store, node_id: str) -> int:
    """Returns the longer heartbeat interval that a host uses in a large cluster, or 0 for its configured one. Voters
    and holders of floating addresses always get 0: they are few, and their failover must stay quick."""
    nodes = store.table(objects.Node)
    heartbeat_ms = lengthened_heartbeat_ms(len(nodes))
    if not heartbeat_ms or (node := nodes.get(node_id)) is None or node.voter:
        return 0
    return 0 if store.table(objects.Lease).grouped(_floating_holder, node_id) else heartbeat_ms


def _floating_holder(lease: objects.Lease) -> Iterable[str]:
    return (lease.holder_id,) if lease.kind == objects.Lease.KIND_FLOATING_ADDRESS else ()
