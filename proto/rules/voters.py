"""Defines how many hosts vote, for the leader and the command line alike."""

from __future__ import annotations

COUNTS = (5, 3, 1)


def wanted_count(candidates: int) -> int:
    """Returns how many of `candidates` hosts should vote: 5, 3, 1 or 0."""
    return next((count for count in COUNTS if candidates >= count), 0)
