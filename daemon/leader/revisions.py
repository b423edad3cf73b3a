"""The lowest of many hosts' revisions, without a walk through the hosts. Pure."""

from __future__ import annotations


class Revisions:
    """A revision for each of some hosts. They share a few values, so the hosts are counted by value."""

    def __init__(self) -> None:
        self._of: dict[str, int] = {}
        self._counts: dict[int, int] = {}
        self._lowest: int | None = None  # None: to be worked out

    def get(self, node_id: str) -> int | None:
        return self._of.get(node_id)

    def put(self, node_id: str, revision: int | None) -> None:
        """None takes the host out."""
        before = self._of.get(node_id)
        if before == revision:
            return
        if before is not None:
            del self._of[node_id]
            self._counts[before] -= 1
            if not self._counts[before]:
                del self._counts[before]
                if before == self._lowest:
                    self._lowest = None
        if revision is not None:
            self._of[node_id] = revision
            self._counts[revision] = self._counts.get(revision, 0) + 1
            if self._lowest is not None:
                self._lowest = min(self._lowest, revision)

    def lowest(self, default: int) -> int:
        if self._lowest is None and self._counts:
            self._lowest = min(self._counts)
        return default if self._lowest is None else self._lowest
