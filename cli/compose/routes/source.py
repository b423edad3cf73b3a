"""Reads the labels and files that routes are imported from. Pure.

Any key that is never read is an error, so that no access restriction is silently lost.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator, Mapping
from typing import Any

from cli.compose.findings import Findings
from cli.compose.tree import Node, Path, Place
from spec.kinds import Flag, Kind, one_of, text_of

NO_EQUIVALENT = "has no equivalent in Fairway's routes"
ITEMS_MAX = 64  # the length of the longest lists that the Gateway API allows


class Refused(Exception):
    """Aborts the translation of one part. The error has already been recorded in the findings."""


class Source:
    """Wraps a value with its location and tracks which keys were read. It is falsy if the value is absent."""

    def __init__(self, node: Node, path: Path, findings: Findings) -> None:
        self.node = node
        self.path = path
        self.findings = findings
        self._read_children: dict[str | int, Source] = {}
        self._is_fully_read = False

    def __bool__(self) -> bool:
        return self.node.value is not None

    def __getitem__(self, key: str) -> Source:
        if self and not self.node.is_mapping:
            raise self.refusal("must be a mapping of keys to values")
        return self._child(key, self.node.get(key) or Node(None, self.node.place))

    def _child(self, step: str | int, node: Node) -> Source:
        return self._read_children.setdefault(step, Source(node, (*self.path, step), self.findings))

    def elements(self) -> list[Source]:
        if self and (not self.node.is_list or len(self.node.value) > ITEMS_MAX):
            raise self.refusal(f"must be a list of at most {ITEMS_MAX} entries")
        return [self._child(index, node) for index, node in enumerate(self.node.value or ())]

    def empty(self) -> Source:
        """Returns an absent value at this location, for an implied entry."""
        return Source(Node(None, self.node.place), self.path, self.findings)

    def text(self, default: str | None = None) -> str:
        """Returns the scalar as a string. The value is required unless `default` is given."""
        if not self.node.is_scalar:
            raise self.refusal("must be one value, not a list or a mapping")
        if self:
            return self.node.text or text_of(self.node.value)
        if default is None:
            raise self.refusal("is missing")
        return default

    def parsed(self, kind: Kind, default: str | None = None) -> Any:
        try:
            return kind.parse(self.text(default))
        except ValueError as error:
            raise self.refusal(str(error)) from None

    def flag(self, default: str = "false") -> bool:
        return bool(self.parsed(Flag(), default))

    def choice(self, *choices: str) -> str:
        """Returns the value, which must be one of `choices`. The first is the default."""
        if (value := self.text(choices[0])) not in choices:
            raise self.refusal(f"is {value}; Fairway takes {one_of([word or repr(word) for word in choices])}")
        return value

    def raw_node(self) -> Node | None:
        """Returns the node and marks all its content as read, leaving validation to `spec/`."""
        self._is_fully_read = True
        return self.node if self else None

    def warn(self, message: str) -> None:
        self.findings.warn(self.node.place, self.path, message)

    def refusal(self, message: str) -> Refused:
        """Records an error and returns an exception that the caller may raise."""
        self.findings.refuse(self.node.place, self.path, message)
        return Refused()

    @contextlib.contextmanager
    def strictly(self) -> Iterator[None]:
        """Reports the keys that the block did not read. If it raises Refused, execution continues after the block."""
        with contextlib.suppress(Refused):
            yield
            self._refuse_unread()
        self._is_fully_read = True

    def _refuse_unread(self) -> None:
        if self._is_fully_read:
            return
        for child in self._read_children.values():
            child._refuse_unread()
        if self.node.is_mapping:
            for key in self.node.value.keys() - self._read_children.keys():
                self[key].refusal(NO_EQUIVALENT)


class Labels:
    """Holds unread labels, keyed by their lower-case names without the common prefix."""

    def __init__(self, labels: dict[str, Source], at: Source) -> None:
        self.unread = labels  # the labels that have not been read yet
        self.at = next(iter(labels.values()), at)  # where errors about the whole group are reported

    def take(self, name: str) -> Source:
        """Removes and returns a label. The result is falsy if there is none."""
        return self.unread.pop(name, self.at.empty())

    def need(self, name: str) -> Source:
        """Removes and returns a label. Raises Refused if it is missing or blank."""
        if not (label := self.take(name)).text("").strip():
            raise label.refusal(f"needs a value for {name}")
        return label

    def below(self, name: str) -> Labels:
        """Removes and returns the labels under `name`. The label `name` itself gets the key ""."""
        keys = [key for key in self.unread if f"{key}.".startswith(f"{name}.")]
        return Labels({key[len(name) + 1 :]: self.unread.pop(key) for key in keys}, self.at)

    def discard_with_warning(self, reasons: Mapping[str, str]) -> bool:
        """Discards the labels at or under each pattern with a warning, and returns whether there were any."""
        count = len(self.unread)
        for pattern, reason in reasons.items():
            if keys := [key for key in self.unread if re.match(rf"(?:{pattern})(?:\.|$)", key)]:
                first, *_ = [self.unread.pop(key) for key in keys]
                first.warn(f"has no effect{', nor have the labels like it' if keys[1:] else ''}: {reason}")
        return len(self.unread) < count

    def groups(self) -> dict[str, Labels]:
        """Removes all labels and returns them grouped by the next component of their names."""
        return {name: self.below(name) for name in dict.fromkeys(key.partition(".")[0] for key in self.unread)}

    @contextlib.contextmanager
    def strictly(self) -> Iterator[None]:
        """Reports the labels that the block did not read, like `Source.strictly`."""
        with contextlib.suppress(Refused):
            yield
            for label in self.unread.values():
                label.refusal(NO_EQUIVALENT)


def split_list(label: Source) -> list[str]:
    return [item.strip() for item in label.text("").split(",") if item.strip()]


def node_of(value: Any, place: Place) -> Node:
    """Converts plain values to nodes at `place`. Existing nodes keep their locations; None entries are dropped."""
    if isinstance(value, dict):
        return Node({key: node_of(child, place) for key, child in value.items() if child is not None}, place)
    if isinstance(value, list):
        return Node([node_of(child, place) for child in value], place)
    return value if isinstance(value, Node) else Node(value, place)
