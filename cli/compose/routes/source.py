"""Input that is read strictly: whatever no translation has asked for is refused, so no guard gets lost. Pure."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator, Mapping
from typing import Any

from cli.compose.findings import Findings
from cli.compose.tree import Node, Path, Place
from spec.kinds import Flag, Kind, one_of, text_of

NO_EQUIVALENT = "has no equivalent in Fairway's routes"
ITEMS_MAX = 64  # the longest lists of the Gateway API


class Refused(Exception):
    """Ends the translation of one part. The reason is in the findings already."""


class Source:
    """A value with its place; false where the file has none."""

    def __init__(self, node: Node, path: Path, findings: Findings) -> None:
        self.node, self.path, self.findings = node, path, findings
        self._asked: dict[str | int, Source] = {}
        self._whole = False

    def __bool__(self) -> bool:
        return self.node.value is not None

    def __getitem__(self, key: str) -> Source:
        if self and not self.node.is_mapping:
            raise self.refusal("must be a mapping of keys to values")
        return self._below(key, self.node.get(key) or Node(None, self.node.place))

    def _below(self, step: str | int, node: Node) -> Source:
        return self._asked.setdefault(step, Source(node, (*self.path, step), self.findings))

    def elements(self) -> list[Source]:
        if self and (not self.node.is_list or len(self.node.value) > ITEMS_MAX):
            raise self.refusal(f"must be a list of at most {ITEMS_MAX} entries")
        return [self._below(index, each) for index, each in enumerate(self.node.value or ())]

    def empty(self) -> Source:
        """For an entry that is implied."""
        return Source(Node(None, self.node.place), self.path, self.findings)

    def text(self, default: str | None = None) -> str:
        """Without `default`, it is required."""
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

    def word(self, *known: str) -> str:
        """The first is the default."""
        if (found := self.text(known[0])) not in known:
            raise self.refusal(f"is {found}; Fairway takes {one_of([each or repr(each) for each in known])}")
        return found

    def whole(self) -> Node | None:
        """With all below it, for `spec/` to check."""
        self._whole = True
        return self.node if self else None

    def warn(self, message: str) -> None:
        self.findings.warn(self.node.place, self.path, message)

    def refusal(self, message: str) -> Refused:
        """Notes it, whether the result is raised or not."""
        self.findings.refuse(self.node.place, self.path, message)
        return Refused()

    @contextlib.contextmanager
    def strictly(self) -> Iterator[None]:
        """Refuses the keys that the block has not read. After a refusal, reading goes on behind the block."""
        with contextlib.suppress(Refused):
            yield
            self._refuse_unread()
        self._whole = True

    def _refuse_unread(self) -> None:
        if self._whole:
            return
        for each in self._asked.values():
            each._refuse_unread()
        for key in self.node.value.keys() - self._asked.keys() if self.node.is_mapping else ():
            self[key].refusal(NO_EQUIVALENT)


class Labels:
    """Labels by the rest of their names after a common start, in lower case."""

    def __init__(self, found: dict[str, Source], at: Source) -> None:
        self.left = found
        self.at = next(iter(found.values()), at)

    def take(self, name: str) -> Source:
        return self.left.pop(name, self.at.empty())

    def need(self, name: str) -> Source:
        if not (found := self.take(name)).text("").strip():
            raise found.refusal(f"needs a value for {name}")
        return found

    def below(self, name: str) -> Labels:
        """Takes the label `name`, as "", and those below it."""
        keys = [key for key in self.left if f"{key}.".startswith(f"{name}.")]
        return Labels({key[len(name) + 1 :]: self.left.pop(key) for key in keys}, self.at)

    def pass_over(self, reasons: Mapping[str, str]) -> bool:
        """Takes the labels that an expression names, and those below them, with a warning. Whether there were any."""
        count = len(self.left)
        for pattern, why in reasons.items():
            if keys := [key for key in self.left if re.match(rf"(?:{pattern})(?:\.|$)", key)]:
                first, *_ = [self.left.pop(key) for key in keys]
                first.warn(f"has no effect{', nor have the labels like it' if keys[1:] else ''}: {why}")
        return len(self.left) < count

    def groups(self) -> dict[str, Labels]:
        """Takes all, by the next part of their names."""
        return {name: self.below(name) for name in dict.fromkeys(key.partition(".")[0] for key in self.left)}

    @contextlib.contextmanager
    def strictly(self) -> Iterator[None]:
        """As that of Source."""
        with contextlib.suppress(Refused):
            yield
            for each in self.left.values():
                each.refusal(NO_EQUIVALENT)


def listed(label: Source) -> list[str]:
    return [each.strip() for each in label.text("").split(",") if each.strip()]


def node_of(value: Any, place: Place) -> Node:
    """Nodes within `value` keep their own places; keys with None are left out."""
    if isinstance(value, dict):
        return Node({key: node_of(each, place) for key, each in value.items() if each is not None}, place)
    if isinstance(value, list):
        return Node([node_of(each, place) for each in value], place)
    return value if isinstance(value, Node) else Node(value, place)
