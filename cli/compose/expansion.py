"""Limits how far a project expands through aliases, variables, short forms, `extends` and `include`.

A few lines can expand to a billion values, so the size of the files says little about the cost of reading them.
"""

from __future__ import annotations

from dataclasses import dataclass

from cli.compose.tree import Node, all_nodes

NODES_MAX = 500_000
CHARACTERS_MAX = 32 << 20


@dataclass(frozen=True, slots=True)
class Size:
    nodes: int = 0
    characters: int = 0

    def __add__(self, other: Size) -> Size:
        return Size(self.nodes + other.nodes, self.characters + other.characters)

    def __sub__(self, other: Size) -> Size:
        return Size(self.nodes - other.nodes, self.characters - other.characters)

    @property
    def excess(self) -> str:
        """Describes the exceeded limit, or returns "" if there is none."""
        if self.nodes > NODES_MAX:
            return f"more than {NODES_MAX} values"
        return f"more than {CHARACTERS_MAX >> 20} MiB of text" if self.characters > CHARACTERS_MAX else ""


def size_of(root: Node) -> Size:
    """Returns the size of a tree, counting a shared node each time it occurs."""
    lengths = [sum(map(len, node.value)) if node.is_mapping else len(node.text) for node in all_nodes(root)]
    return Size(len(lengths), sum(lengths))
