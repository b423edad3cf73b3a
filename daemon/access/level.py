"""Accounts, tenants, the audit log and rotations wait until no host runs a build without them. Pure."""

from __future__ import annotations

from daemon.errors import Kind, Refused
from raft.cluster_level import level_of
from raft.features import ACCESS_LEVEL
from raft.store import Store


def require_access_level(store: Store, what: str) -> None:
    """`what`: a plural. Older builds take every caller for an admin, and ignore tenants. Raises Refused."""
    if (level := level_of(store)) < ACCESS_LEVEL:
        raise Refused(
            f"{what} need feature level {ACCESS_LEVEL}, the cluster is at {level}: upgrade or remove the hosts that "
            "run an older build (`fairway node ls -o wide` shows them)",
            Kind.NOT_POSSIBLE,
        )
