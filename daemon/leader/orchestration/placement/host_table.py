"""Caches the properties of hosts that do not depend on their tasks, with one row per host, sorted by name. Pure.

The scheduler reuses a table from run to run until a node changes. The next table recomputes only the nodes that
changed.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable
from typing import Any, TypeVar

from proto import objects_pb2 as objects

V = TypeVar("V")

KEPT_MAX = 256  # keys in each cache; beyond this, the cache is cleared


class HostTable:
    """Caches values by host. `before`: the table that this one replaces, whose cache it takes over."""

    def __init__(self, nodes: dict[str, objects.Node], before: HostTable | None = None) -> None:
        self.by_id = nodes
        self._values: dict[Hashable, dict[str, Any]] = {}
        self._results: dict[Hashable, Any] = {}
        if before is not None:
            self._values = before._values
            before._values = {}
            changed = [node_id for node_id, node in before.by_id.items() if nodes.get(node_id) is not node]
            for values in self._values.values():
                for node_id in changed:
                    values.pop(node_id, None)
        self._ids = list(nodes)
        self._ids = [node_id for _, node_id in sorted(self.values("name", _name))]
        self.nodes = [nodes[node_id] for node_id in self._ids]
        self.index = {node_id: row for row, node_id in enumerate(self._ids)}

    @classmethod
    def of(cls, nodes: Iterable[objects.Node]) -> HostTable:
        return cls({node.meta.id: node for node in nodes})

    def values(self, key: Hashable, compute: Callable[[objects.Node], V]) -> list[V]:
        """Returns `compute(node)` for each row, cached by `key` and node. The key must cover its other inputs."""
        if key not in self._values and len(self._values) >= KEPT_MAX:
            self._values.clear()
        cache = self._values.setdefault(key, {})
        if len(cache) < len(self._ids):
            cache.update({node_id: compute(self.by_id[node_id]) for node_id in self._ids if node_id not in cache})
        return list(map(cache.__getitem__, self._ids))

    def once(self, key: Hashable, make: Callable[[], V]) -> V:
        """Returns the result of `make`, cached by key for this table. Do not modify it."""
        if key not in self._results:
            if len(self._results) >= KEPT_MAX:
                self._results.clear()
            self._results[key] = make()
        cached: V = self._results[key]
        return cached


def _name(node: objects.Node) -> tuple[str, str]:
    return node.meta.name, node.meta.id
