"""Checks feature levels: version numbers of the log's commands and objects, for clusters that mix software builds.

A build supports all levels up to FEATURE_LEVEL. The cluster's level is in its Cluster object. The leader raises it when
every host supports a higher one, and never lowers it. Each transaction states the level it needs. An older member
stops before applying it, because its state would diverge. Plain data fields need no level, since protobuf preserves
unknown fields.

To add a table, a command or a rule that changes a command's effect: increment FEATURE_LEVEL in proto/rules/levels.py,
set the table's `level` in raft/schema.py (or call `Draft.require_feature_level`), and propose it only once
`feature_level_of(store)` has reached that level.
"""

from __future__ import annotations

from raft.errors import MemberFault

CLUSTERS = "clusters"


class LevelUnknown(MemberFault):
    """Reports that the cluster's feature level is too high for this build."""

    def __init__(self, known: int, needed: int) -> None:
        super().__init__(
            f"this build knows feature level {known}, the cluster is at {needed}: upgrade fairway on this host"
        )


def level(field_value: int) -> int:
    """Returns the level for the value of a `feature_level` field. An unset field means 1."""
    return max(field_value, 1)


def require(known: int, needed: int) -> None:
    """Raises LevelUnknown if `needed` is above `known`."""
    if level(needed) > known:
        raise LevelUnknown(known, needed)
