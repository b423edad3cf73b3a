"""Translates user and group IDs between a user namespace and the host (user_namespaces(7))."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path

NOBODY = 65_534  # the ID that the kernel reports for unmapped owners


@dataclass(frozen=True)
class IdMap:
    """Holds ranges as (first inside, first outside, count)."""

    rows: tuple[tuple[int, int, int], ...]

    @classmethod
    def of_process(cls, process_id: int, kind: str) -> IdMap:
        """Reads a process's "uid" or "gid" map. Raises OSError if the process is gone."""
        lines = Path(f"/proc/{process_id}/{kind}_map").read_text().splitlines()
        rows = [tuple(int(word) for word in line.split()) for line in lines]
        return cls(tuple((row[0], row[1], row[2]) for row in rows if len(row) == 3))

    def inside(self, number: int) -> int:
        """Translates a host ID to the namespace's. Returns NOBODY if it is unmapped."""
        matches = (inside + number - outside for inside, outside, count in self.rows if 0 <= number - outside < count)
        return next(matches, NOBODY)

    def outside(self, number: int) -> int:
        """Translates an ID in the namespace to the host's. Returns NOBODY if it is unmapped."""
        matches = (outside + number - inside for inside, outside, count in self.rows if 0 <= number - inside < count)
        return next(matches, NOBODY)
