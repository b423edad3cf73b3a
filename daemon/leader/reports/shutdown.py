"""Drains a host that says it shuts down and waits for that, and takes the cordon away when it is back. Pure."""

from __future__ import annotations

from daemon.state.cordons import remove_cordon, set_cordon
from proto import objects_pb2 as objects
from raft.store import Store
from raft.transaction import TransactionBuilder

HOLDER = "shutdown"


def plan_shutdowns(store: Store, now_unix_ms: int) -> TransactionBuilder:
    builder = TransactionBuilder()
    for node in store.table(objects.Node).where(_differs):
        after = objects.Node()
        after.CopyFrom(node)
        if _asks(node):
            cordon = objects.Cordon(
                holder=HOLDER,
                owner=HOLDER,
                reason="until the host is back",
                availability=objects.AVAILABILITY_DRAINING,
                since_unix_ms=now_unix_ms,
                temporary=True,
            )
            set_cordon(after, cordon)
        else:
            remove_cordon(after, HOLDER)
        builder.update(after)
    return builder


def _asks(node: objects.Node) -> bool:
    return node.life.stop == objects.DaemonLife.STOP_HOST_DRAINED


def _differs(node: objects.Node) -> bool:
    return _asks(node) != any(each.holder == HOLDER for each in node.cordons)
