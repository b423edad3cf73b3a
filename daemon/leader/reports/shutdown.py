"""Drains a host that reports it is waiting to shut down, and removes the cordon when it is back. Pure."""

from __future__ import annotations

from daemon.state.cordons import remove_cordon, set_cordon
from daemon.state.draft import Draft
from proto import objects_pb2 as objects

HOLDER = "shutdown"


def plan_shutdowns(draft: Draft) -> None:
    for node in draft.store.table(objects.Node).where(_has_outdated_cordon):
        updated_node = draft.edit(node)
        if _requests_drain(node):
            cordon = objects.Cordon(
                holder=HOLDER,
                owner=HOLDER,
                reason="until the host is back",
                availability=objects.AVAILABILITY_DRAINING,
                since_unix_ms=draft.now_unix_ms,
                temporary=True,
            )
            set_cordon(updated_node, cordon)
        else:
            remove_cordon(updated_node, HOLDER)


def _requests_drain(node: objects.Node) -> bool:
    return node.life.stop == objects.DaemonLife.STOP_HOST_DRAINED


def _has_outdated_cordon(node: objects.Node) -> bool:
    return _requests_drain(node) != any(cordon.holder == HOLDER for cordon in node.cordons)
