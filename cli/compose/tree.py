"""What a Compose file says, as a tree whose every part knows the file and the line that said it.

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
    """Where something was said; `line` and `column` count from 1, and are 0 for the file as a whole."""

    file: str
    line: int
    column: int = 0


@dataclass(slots=True, eq=False)
class Node:
    """A scalar (None, bool, int, float or str), a list or a mapping. `text` is a scalar as it was written, its
    variables replaced; `path_text` is what the file says where `value` is the path that it leads to."""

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
        """What a mapping has under `key`; None for all else."""
        return self.value.get(key) if isinstance(self.value, dict) else None

    def at(self, *keys: str) -> Node | None:
        """What is at the end of `keys`."""
        found: Node | None = self
        for key in keys:
            if found is None:
                return None
            found = found.get(key)
        return found

    def entries(self, key: str) -> dict[str, Node]:
        """The mapping under `key`; empty where there is none."""
        found = self.get(key)
        return found.value if found is not None and isinstance(found.value, dict) else {}

    def with_entries(self, entries: Mapping[str, Node]) -> Node:
        """This mapping with `entries` over its own."""
        return Node({**self.value, **entries}, self.place)

    def without(self, *keys: str) -> Node:
        return Node({key: each for key, each in self.value.items() if key not in keys}, self.place)


def text_node(text: str, place: Place) -> Node:
    return Node(text, place, text)


def plain(node: Node) -> Any:
    """The same as JSON-like values."""
    value = node.value
    if isinstance(value, dict):
        return {key: plain(each) for key, each in value.items()}
    if isinstance(value, list):
        return [plain(each) for each in value]
    return value


def all_nodes(root: Node) -> Iterator[Node]:
    """Yields the node and all that are within it."""
    left = [root]
    while left:
        yield (node := left.pop())
        if not node.is_scalar:
            left += node.value.values() if node.is_mapping else node.value


def paths_written(node: Node, path: Path = ()) -> Iterator[tuple[Path, str]]:
    """Each path of a file or folder that was resolved, and what the file says in its place."""
    if node.path_text is not None:
        yield path, node.path_text
    if isinstance(node.value, dict):
        for key, each in node.value.items():
            yield from paths_written(each, (*path, key))
    elif isinstance(node.value, list):
        for index, each in enumerate(node.value):
            yield from paths_written(each, (*path, index))


def nearest(node: Node, path: Path) -> Node:
    """What is at `path`, or the last part on the way there."""
    for step in path:
        value = node.value
        if not (step in value if isinstance(value, dict) else isinstance(value, list) and step in range(len(value))):
            break
        node = value[step]
    return node


def spelled(path: Path) -> str:
    """ "services.web.ports[0]" """
    text = ""
    for step in path:
        if isinstance(step, int):
            text += f"[{step}]"
        else:
            text += f".{step}" if text else step
    return text
