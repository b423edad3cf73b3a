"""Lists the variables that Compose files refer to."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from cli.compose.loading import File
from cli.compose.tree import Node
from cli.compose.variables import variable_references


@dataclass(frozen=True)
class Variable:
    """Describes how a variable is used. `default` applies if it is unset, and `alternate` if it is set."""

    name: str
    required: bool = False
    default: str = ""
    alternate: str = ""


def variables(files: Iterable[File]) -> list[Variable]:
    """Returns each variable once, sorted by name."""
    by_name: dict[str, Variable] = {}
    for file in files:
        for document in file.documents:
            for text in _texts(document.root):
                for name, operator, word in variable_references(text):
                    previous = by_name.get(name, Variable(name))
                    kind = operator[-1:]
                    by_name[name] = Variable(
                        name,
                        required=previous.required or kind == "?",
                        default=previous.default or (word if kind == "-" else ""),
                        alternate=previous.alternate or (word if kind == "+" else ""),
                    )
    return sorted(by_name.values(), key=lambda variable: variable.name)


def _texts(node: Node) -> Iterator[str]:
    if isinstance(node.value, str):
        yield node.value
    elif not node.is_scalar:
        for child in node.value.values() if node.is_mapping else node.value:
            yield from _texts(child)
