"""Refuses a feature until every host runs a build that has it. Pure."""

from __future__ import annotations

from daemon.node.errors import Kind, Refused
from raft.cluster_level import level_of
from raft.store import Store


def require_level(store: Store, needed: int, what: str) -> None:
    """Raises Refused if the cluster's feature level is below `needed`. `what` names the feature, in the plural."""
    if (level := level_of(store)) < needed:
        raise Refused(
            f"{what} need feature level {needed}, the cluster is at {level}: upgrade or remove the hosts that "
            "run an older build (`fairway node ls -o wide` shows them)",
            Kind.NOT_POSSIBLE,
        )
