"""Defines the shapes, or types, of values in a Compose file.

Each shape parses a value into a canonical form, merges it with the value from an earlier file, and formats it as
`docker compose config` prints it. `keys.py` assigns a shape to each key.

A `Node` is a YAML value, its `place` is its file and line, and a `Path` is a path of keys. A `Reading` is the context
of the file being parsed: it interpolates variables, resolves paths and records errors (`refuse`).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from cli.compose import command_words, quantities
from cli.compose.reading import Reading
from cli.compose.tree import Node, Path, Place, text_node
from cli.compose.yaml_scalars import number_text
from spec.kinds import Flag

# Expands a short form into the long form. Reports an error and returns None if it is invalid.
LongForm = Callable[[Reading, Node, Path], Node | None]


class Shape:
    """Accepts any value, interpolating its variables and keeping the rest as written."""

    empty_counts = False  # whether a key without a value is meaningful

    def read(self, reading: Reading, node: Node, path: Path) -> Node | None:
        """Returns the value in canonical form, or None if it is empty or invalid. Errors are reported."""
        value = node.value
        if isinstance(value, dict):
            children = {key: self.read(reading, child, (*path, key)) for key, child in value.items()}
            return Node({key: child for key, child in children.items() if child is not None}, node.place)
        if isinstance(value, list):
            items = [self.read(reading, child, (*path, index)) for index, child in enumerate(value)]
            return Node([child for child in items if child is not None], node.place)
        return reading.interpolated(node, path)

    def merged(self, old: Node, new: Node) -> Node:
        """Merges `new` over `old`. Both are in canonical form."""
        if new.value is None:
            return old
        if old.is_mapping and new.is_mapping:
            return merged_entries(old, new, lambda key: ANYTHING)
        if old.is_list and new.is_list:
            return Node([*old.value, *new.value], new.place)
        return new

    def printed(self, node: Node) -> Node | None:
        """Returns the value as Compose prints it, or None if Compose omits it."""
        return node


ANYTHING = Shape()


def merged_entries(old: Node, new: Node, shape_of: Callable[[str], Shape]) -> Node:
    entries = dict(old.value)
    for key, child in new.value.items():
        entries[key] = shape_of(key).merged(entries[key], child) if key in entries else child
    return Node(entries, old.place)


def _scalar(reading: Reading, node: Node, path: Path, expected: str) -> Node | None:
    if not node.is_scalar:
        reading.refuse(node, path, f"must be {expected}, not a {'mapping' if node.is_mapping else 'list'}")
        return None
    return None if node.value is None else reading.interpolated(node, path)


class _Scalar(Shape):
    def merged(self, old: Node, new: Node) -> Node:
        return new


@dataclass(frozen=True)
class Text(_Scalar):
    """Parses a string, which must be one of `choices` if any are given."""

    choices: frozenset[str] = frozenset()

    def read(self, reading: Reading, node: Node, path: Path) -> Node | None:
        scalar = _scalar(reading, node, path, "one text")
        if scalar is None:
            return None
        text = scalar.value if isinstance(scalar.value, str) else scalar.text
        if self.choices and text not in self.choices and not reading.has_variables(scalar):
            reading.refuse(scalar, path, f"{text!r} is none of {', '.join(sorted(self.choices))}")
            return None
        return Node(text, scalar.place, text)

    def printed(self, node: Node) -> Node | None:
        return node if node.value else None


@dataclass(frozen=True)
class FilePath(_Scalar):
    """Parses a local path and makes it absolute. Values for which `remote` is true are left unchanged."""

    remote: Callable[[str], bool] = lambda text: False

    def read(self, reading: Reading, node: Node, path: Path) -> Node | None:
        scalar = _TEXT.read(reading, node, path)
        if scalar is None or reading.has_variables(scalar) or self.remote(scalar.value):
            return scalar
        return reading.absolute(scalar)

    def printed(self, node: Node) -> Node | None:
        return node if node.value else None


_TEXT = Text()


@dataclass(frozen=True)
class Converted(_Scalar):
    """Parses a scalar such as a number or duration. Compose omits it from its output if it equals `zero`."""

    convert: Callable[[Any], Any]  # raises ValueError
    zero: Any = None

    def read(self, reading: Reading, node: Node, path: Path) -> Node | None:
        scalar = _scalar(reading, node, path, "one value")
        if scalar is None or reading.has_variables(scalar):
            return scalar
        try:
            return Node(self.convert(scalar.value), scalar.place, scalar.text)
        except ValueError as error:
            reading.refuse(scalar, path, str(error))
            return None

    def printed(self, node: Node) -> Node | None:
        return None if self.zero is not None and node.value == self.zero else node


def _to_boolean(value: object) -> bool:
    return Flag().parse(str(value))


def _to_integer(value: object) -> int:
    if isinstance(value, float) and value.is_integer():
        return int(value)
    return value if type(value) is int else quantities.integer(str(value))


def _number(value: object) -> float:
    try:
        return quantities.round_to_float32(float(str(value)))
    except ValueError:
        raise ValueError(f"{value!r} is not a number") from None


def _size(value: object) -> str:
    if value in (-1, "-1"):
        return "-1"
    return str(value if type(value) is int and value >= 0 else quantities.size_bytes(number_text(value)))


def _duration(value: object) -> str:
    return quantities.duration(str(value))


# The _SET variants keep false and 0 in the output, because those differ from an unset value.
FLAG = Converted(_to_boolean, False)
FLAG_SET = Converted(_to_boolean)
INTEGER = Converted(_to_integer, 0)
INTEGER_SET = Converted(_to_integer)
NUMBER = Converted(_number, 0)
SIZE = Converted(_size, "0")
DURATION = Converted(_duration, "0s")
DURATION_SET = Converted(_duration)
NUMBER_AS_TEXT = Converted(number_text, "")


class Command(Shape):
    """Parses a command given as a string or a list. Null selects the image's command."""

    empty_counts = True

    def read(self, reading: Reading, node: Node, path: Path) -> Node | None:
        if node.is_list:
            return WORDS.read(reading, node, path)
        if node.value is None:
            return node
        text = _TEXT.read(reading, node, path)
        if text is None:
            return None
        try:
            arguments, rest = command_words.split(text.value)
        except ValueError as error:
            reading.refuse(text, path, str(error))
            return None
        if rest:
            message = f"ends before its first {rest[0]!r}, as in Compose: no shell runs it; write sh -c '...' for one"
            reading.findings.warn(text.place, path, message)
        return Node([text_node(word, text.place) for word in arguments], text.place)

    def merged(self, old: Node, new: Node) -> Node:
        return new


class HealthTest(Command):
    """Parses a health check's `test`. A single string is run by the shell."""

    def read(self, reading: Reading, node: Node, path: Path) -> Node | None:
        if node.is_list or node.value is None:
            return super().read(reading, node, path)
        text = _TEXT.read(reading, node, path)
        return text and Node([text_node("CMD-SHELL", text.place), text], text.place)


def full_text(node: Node) -> str:
    return str(node.value)


def before_equals(node: Node) -> str:
    """Returns the text before "=", by which Compose identifies duplicates."""
    return str(node.value).partition("=")[0]


@dataclass(frozen=True)
class Listed(Shape):
    """Parses a list.

    With `accepts_single`, a single value is accepted too. `identity` returns an item's identity; of two items
    with the same identity, the later wins.
    """

    item_shape: Shape
    accepts_single: bool = False
    identity: Callable[[Node], str] | None = None

    def read(self, reading: Reading, node: Node, path: Path) -> Node | None:
        if node.value is None:
            return None
        if not node.is_list and not self.accepts_single:
            reading.refuse(node, path, "must be a list")
            return None
        items = node.value if node.is_list else [node]
        parsed_items: list[Node] = []
        for index, item in enumerate(items):
            parsed_items += self.items(reading, item, (*path, index) if node.is_list else path)
        return self._distinct(Node(parsed_items, node.place))

    def items(self, reading: Reading, node: Node, path: Path) -> Sequence[Node]:
        """Parses one list item, which may expand to several."""
        item = self.item_shape.read(reading, node, path)
        return [] if item is None else [item]

    def merged(self, old: Node, new: Node) -> Node:
        return self._distinct(Node([*old.value, *new.value], new.place))

    def printed(self, node: Node) -> Node | None:
        items = [shown_item for item in node.value if (shown_item := self.item_shape.printed(item)) is not None]
        return Node(items, node.place) if items else None

    def _distinct(self, node: Node) -> Node:
        if self.identity is None:
            return node
        by_identity: dict[str, Node] = {}
        for item in node.value:
            by_identity[self.identity(item)] = item  # keeps the position of the first
        return node if len(by_identity) == len(node.value) else Node(list(by_identity.values()), node.place)


class _TextKeptIfEmpty(Text):
    """Parses a string that is kept in the output even if empty."""

    def printed(self, node: Node) -> Node | None:
        return node


WORDS = Listed(_TextKeptIfEmpty())
TEXTS = Listed(_TextKeptIfEmpty(), identity=before_equals)
ONE_OR_MORE = Listed(_TextKeptIfEmpty(), accepts_single=True, identity=before_equals)


@dataclass(frozen=True)
class Pairs(Shape):
    """Parses a mapping or a list of NAME=VALUE. A name without a value gets `missing`."""

    missing: str | None = ""
    item_shape: Shape = NUMBER_AS_TEXT

    def read(self, reading: Reading, node: Node, path: Path) -> Node | None:
        if node.value is None:
            return None
        pairs: dict[str, Node] = {}
        if node.is_mapping:
            for key, child in node.value.items():
                if not child.is_scalar:
                    reading.refuse(child, (*path, key), "must be one value, not a list or a mapping")
                else:
                    self._add(reading, pairs, key, child, (*path, key))
        elif node.is_list:
            for index, child in enumerate(node.value):
                text = _TEXT.read(reading, child, (*path, index))
                if text is None:
                    continue
                key, equals, value = text.value.partition("=")
                if not key.strip():
                    reading.refuse(text, (*path, index), "has no name before '='")
                    continue
                value = text_node(value, text.place) if equals else Node(None, text.place)
                pairs[key.strip()] = self._value(reading, value, (*path, key))
        else:
            reading.refuse(node, path, "must be a mapping, or a list of NAME=VALUE")
            return None
        return Node(pairs, node.place)

    def _add(self, reading: Reading, pairs: dict[str, Node], key: str, node: Node, path: Path) -> None:
        value = reading.interpolated(node, path)
        if value is not None:
            pairs[key] = self._value(reading, value, path)

    def _value(self, reading: Reading, node: Node, path: Path) -> Node:
        if node.value is None:
            return node if self.missing is None else text_node(self.missing, node.place)
        return self.item_shape.read(reading.without_interpolation, node, path) or node

    def merged(self, old: Node, new: Node) -> Node:
        return Node({**old.value, **new.value}, old.place)

    def printed(self, node: Node) -> Node | None:
        return node if node.value else None


@dataclass(frozen=True)
class Record(Shape):
    """Parses a mapping with known keys.

    Unknown keys are kept as written, for `spec/` to reject. `short` expands a short form into the mapping. `always`
    holds the defaults that Compose prints for absent keys.
    """

    keys: Mapping[str, Shape]
    short: LongForm | None = None
    required: tuple[str, ...] = ()
    always: Mapping[str, Any] = field(default_factory=dict)
    replaces: bool = False  # replace an earlier file's value instead of merging

    def read(self, reading: Reading, node: Node, path: Path) -> Node | None:
        if node.value is None:
            return None
        if not node.is_mapping:
            return self._read_long_form(reading, node, path)
        entries: dict[str, Node] = {}
        for key, child in node.value.items():
            shape = self.keys.get(key, ANYTHING)
            if child.value is None and not shape.empty_counts and shape is not ANYTHING:
                continue
            value = shape.read(reading, child, (*path, key))
            if value is not None:
                entries[key] = value
        for key in self.required:
            if key not in entries:
                if key not in node.value or node.value[key].value is None:
                    reading.refuse(node, path, f"has no {key}")
                return None
        return Node(entries, node.place)

    def _read_long_form(self, reading: Reading, node: Node, path: Path) -> Node | None:
        if self.short is None or node.is_list:
            reading.refuse(node, path, "must be a mapping")
            return None
        text = reading.interpolated(node, path)
        if text is not None and reading.has_variables(text):
            return text
        long_form = text and self.short(reading, text, path)
        if long_form is None:
            return None
        return self.read(reading.without_interpolation, reading.findings.counted(long_form), path)

    def merged(self, old: Node, new: Node) -> Node:
        if self.replaces or not (old.is_mapping and new.is_mapping):
            return new
        return merged_entries(old, new, lambda key: self.keys.get(key, ANYTHING))

    def printed(self, node: Node) -> Node | None:
        if not node.is_mapping:
            return node
        entries: dict[str, Node] = {}
        for key, shape in self.keys.items():
            value = node.value.get(key)
            value = value and shape.printed(value)
            if value is None and key in self.always:
                value = node_of(self.always[key], node.place)
            if value is not None:
                entries[key] = value
        entries.update((key, child) for key, child in node.value.items() if key not in self.keys)
        return Node(entries, node.place)


@dataclass(frozen=True)
class NamedMapping(Shape):
    """Parses a mapping with user-chosen names as keys. `listed` supplies the value of a name given in list form."""

    item_shape: Shape
    listed: Callable[[Place], Node] | None = None
    keeps_empty: bool = True  # whether names without a value are kept

    def read(self, reading: Reading, node: Node, path: Path) -> Node | None:
        if node.value is None:
            return None
        entries: dict[str, Node] = {}
        if node.is_mapping:
            for key, child in node.value.items():
                value = child if child.value is None else self.item_shape.read(reading, child, (*path, key))
                if value is not None and (self.keeps_empty or value.value is not None):
                    entries[key] = value
        elif node.is_list and self.listed is not None:
            for index, child in enumerate(node.value):
                text = _TEXT.read(reading, child, (*path, index))
                if text is not None:
                    entries[text.value] = reading.findings.counted(self.listed(text.place))
        else:
            reading.refuse(node, path, "must be a mapping" if self.listed is None else "must be a list or a mapping")
            return None
        return Node(entries, node.place)

    def merged(self, old: Node, new: Node) -> Node:
        entries = dict(old.value)
        for key, child in new.value.items():
            previous = entries.get(key)
            if previous is None or previous.value is None:
                entries[key] = child
            elif child.value is not None:
                entries[key] = self.item_shape.merged(previous, child)
        return Node(entries, old.place)

    def printed(self, node: Node) -> Node | None:
        entries = {
            key: child if child.value is None else self.item_shape.printed(child) or Node({}, child.place)
            for key, child in node.value.items()
        }
        return Node(entries, node.place) if entries else None


def node_of(value: Any, place: Place) -> Node:
    """Converts JSON-like values to nodes located at `place`."""
    if isinstance(value, Mapping):
        return Node({key: node_of(child, place) for key, child in value.items()}, place)
    if isinstance(value, (list, tuple)):
        return Node([node_of(child, place) for child in value], place)
    return Node(value, place, number_text(value))
