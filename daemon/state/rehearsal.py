"""Checks whether the cluster is a rehearsal: one restored for practice, which changes nothing outside itself. Pure."""

from __future__ import annotations

from daemon.node.errors import Kind, Refused
from proto import objects_pb2 as objects
from raft.store import Store
from raft.view import unfiltered
from spec.rehearsal import END_COMMAND, HELD_BACK

TARGET_WRITES = "writes to backup targets"


def is_rehearsal(store: Store) -> bool:
    return any(cluster.rehearsal for cluster in unfiltered(store).table(objects.Cluster))


def refuse_in_rehearsal(store: Store, what: str) -> None:
    """Raises Refused (NOT_POSSIBLE) in a rehearsal. `what` names the refused actions, in the plural."""
    if is_rehearsal(store):
        raise Refused(f"{what} are {HELD_BACK}; `{END_COMMAND}` makes it the real one", Kind.NOT_POSSIBLE)


def is_real(store: Store) -> bool:
    """Returns whether the cluster is known not to be a rehearsal; False on a voter that has no state yet."""
    return any(not cluster.rehearsal for cluster in unfiltered(store).table(objects.Cluster))
