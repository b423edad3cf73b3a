"""The feature level: what of the commands and objects in the log every build of a mixed cluster understands.

A build knows all levels up to FEATURE_LEVEL. The cluster's own level is in its Cluster object; the leader
raises it when every host knows more, and it never falls. A transaction says which level it takes to carry it
out; a member that knows less stops its part in consensus before it, for its state would no longer be that of
the others. Fields that are only data need no level: protobuf keeps what a build does not know.

To add a table, a kind of command or a rule that changes what applying one does: raise FEATURE_LEVEL in
proto/rules/levels.py by one, give the kind that `level` in raft/schema.py (or the transaction, by
`Draft.require_feature_level`), and propose it only where `feature_level_of(store)` has reached it.
"""

from __future__ import annotations

from raft.errors import MemberFault

CLUSTERS = "clusters"


class LevelUnknown(MemberFault):
    """The cluster uses what this build does not know."""

    def __init__(self, known: int, needed: int) -> None:
        super().__init__(
            f"this build knows feature level {known}, the cluster is at {needed}: upgrade fairway on this host"
        )


def level(stated: int) -> int:
    """A level as a message states it: absent means the first."""
    return max(stated, 1)


def require(known: int, needed: int) -> None:
    """LevelUnknown where a build that knows `known` must not go on with what needs `needed`."""
    if level(needed) > known:
        raise LevelUnknown(known, needed)
