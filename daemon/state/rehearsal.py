"""Whether the cluster is a rehearsal: one that was restored for practice, and changes nothing outside itself. Pure."""

from __future__ import annotations

from daemon.node.errors import Kind, Refused
from proto import objects_pb2 as objects
from raft.store import Store
from raft.view import whole
from spec.rehearsal import END_COMMAND, HELD_BACK

TARGET_WRITES = "writes to backup targets"


def is_rehearsal(store: Store) -> bool:
    return any(cluster.rehearsal for cluster in whole(store).table(objects.Cluster))


def refuse_in_rehearsal(store: Store, what: str) -> None:
    """`what`: a plural. Raises Refused (NOT_POSSIBLE)."""
    if is_rehearsal(store):
        raise Refused(f"{what} are {HELD_BACK}; `{END_COMMAND}` makes it the real one", Kind.NOT_POSSIBLE)


def is_real(store: Store) -> bool:
    """False also on a voter that has not received the state yet."""
    return any(not cluster.rehearsal for cluster in whole(store).table(objects.Cluster))
