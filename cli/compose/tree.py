"""Represents a Compose file as a tree in which every node records its file and line.

Nodes are never changed after they are made: aliases, `extends` and merging share them.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any, TypeAlias

# Keys of mappings and positions in lists, from the top: ("services", "web", "ports", 0).
Path: TypeAlias = tuple[str | int, ...]


@dataclass(frozen=True, slots=True)
class Place:
    """Locates a value in a file. `line` and `column` count from 1, and are 0 for the file as a whole."""

    file: str
    line: int
    column: int = 0


@dataclass(slots=True, eq=False)
class Node:
    """Holds a scalar (None, bool, int, float or str), a list or a mapping.

    `text` is a scalar's source text after interpolation. If `value` is a resolved path, `path_text` is its original
    spelling.
    """

    value: Any
    place: Place
    text: str = ""
    path_text: str | None = None

    @property
    def is_mapping(self) -> bool:
        return isinstance(self.value, dict)

    @property
    def is_list(self) -> bool:
        return isinstance(self.value, list)

    @property
    def is_scalar(self) -> bool:
        return not isinstance(self.value, (dict, list))

    def get(self, key: str) -> Node | None:
        """Returns the child under `key`, or None if it is missing or this is not a mapping."""
        return self.value.get(key) if isinstance(self.value, dict) else None

    def at(self, *keys: str) -> Node | None:
        """Returns the descendant reached by following `keys`, or None."""
        node: Node | None = self
        for key in keys:
            if node is None:
                return None
            node = node.get(key)
        return node

    def entries(self, key: str) -> dict[str, Node]:
        """Returns the mapping under `key`, or an empty one."""
        child = self.get(key)
        return child.value if child is not None and isinstance(child.value, dict) else {}

    def with_entries(self, entries: Mapping[str, Node]) -> Node:
        """Returns a copy of this mapping, updated with `entries`."""
        return Node({**self.value, **entries}, self.place)

    def without(self, *keys: str) -> Node:
        return Node({key: child for key, child in self.value.items() if key not in keys}, self.place)


def text_node(text: str, place: Place) -> Node:
    return Node(text, place, text)


def to_plain_values(node: Node) -> Any:
    """Converts a tree to JSON-like values."""
    value = node.value
    if isinstance(value, dict):
        return {key: to_plain_values(child) for key, child in value.items()}
    if isinstance(value, list):
        return [to_plain_values(child) for child in value]
    return value


def all_nodes(root: Node) -> Iterator[Node]:
    """Yields the node and all its descendants."""
    pending = [root]
    while pending:
        yield (node := pending.pop())
        if not node.is_scalar:
            pending += node.value.values() if node.is_mapping else node.value


def paths_written(node: Node, path: Path = ()) -> Iterator[tuple[Path, str]]:
    """Yields the key path and original spelling of each resolved file path."""
    if node.path_text is not None:
        yield path, node.path_text
    if isinstance(node.value, dict):
        for key, child in node.value.items():
            yield from paths_written(child, (*path, key))
    elif isinstance(node.value, list):
        for index, child in enumerate(node.value):
            yield from paths_written(child, (*path, index))


def nearest(node: Node, path: Path) -> Node:
    """Returns the node at `path`, or its nearest existing ancestor."""
    for step in path:
        value = node.value
        if not (step in value if isinstance(value, dict) else isinstance(value, list) and step in range(len(value))):
            break
        node = value[step]
    return node


def format_key_path(path: Path) -> str:
    """Formats a key path, such as "services.web.ports[0]"."""
    text = ""
    for step in path:
        if isinstance(step, int):
            text += f"[{step}]"
        else:
            text += f".{step}" if text else step
    return text
