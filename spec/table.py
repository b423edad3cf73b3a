"""Provides field tables, in which each row is the single definition of a field that users can write.

A row gives the field's path in the file and in the protobuf message, its value type, and a one-line description. The
table drives parsing (`read`), validation in the client and the daemon (`check`), the output of `fairway plan`
(`changes`), the JSON schema (`schema`) and the reference documentation (`rows`).

A `Kind` is a value type (spec/kinds.py). `at` is the key being read or checked, and `at.refuse` records an error there.
"""

from __future__ import annotations

import difflib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import Any

from spec.kinds import Kind, Schema, elements, entries, set_changes
from spec.problems import KeyPath

PROBLEMS_WITH_ADVICE_MAX = 500  # the search for the key that was meant is slow
EXTENSION = "x-fairway"  # holds the settings that Compose has no keys for
NO_VALUE = "has no value; give it one, or remove the key"


@dataclass(frozen=True)
class Field:
    """Defines one field of a table.

    `key` is its path in the file, relative to the table, and `also` lists aliases. `target` is its path in the message;
    if that is empty, `kind` decides where the value goes. `about` is a one-line description. `label` is its name in the
    output of `fairway plan`, by default the last part of the key.

    `restarts` is true if a change replaces the service's tasks. `rule` checks the field against others, given the whole
    message and the key path. `needs_value` rejects the key if it has no value; set it where ignoring the key would
    match more objects or allow more access than intended.
    """

    key: str
    target: str
    kind: Kind
    about: str = ""
    label: str = ""
    also: tuple[str, ...] = ()
    restarts: bool = True
    rule: Callable[[Any, KeyPath], None] | None = None
    needs_value: bool = False

    @cached_property
    def name(self) -> str:
        """Returns the field's name in the output of `fairway plan`."""
        return self.label or self.key.rpartition(".")[2].replace("_", " ")

    @cached_property
    def path(self) -> tuple[str, ...]:
        """Returns the components of `key`."""
        return tuple(self.key.split("."))


class Table:
    """Holds the fields of one message. `hints` maps unsupported keys to advice on what to write instead."""

    def __init__(self, *fields: Field, hints: Mapping[str, str] | None = None) -> None:
        self.fields = fields
        self.hints = dict(hints or {})
        self._keys: dict[str, Any] = {}
        self._targets: dict[str, Any] = {}
        self._readers: list[Field] = []  # if several rows share a key, only the first reads it
        for field in fields:
            if _insert(self._keys, field.path, field):
                self._readers.append(field)
            for key in field.also:
                _insert(self._keys, key.split("."), field)
            if field.target:
                _insert(self._targets, field.target.split("."), field)

    def read(self, value: Any, message: Any, at: KeyPath) -> None:
        """Reads `value` from the file into `message`, in table order. Rejects unknown keys."""
        self._refuse_unknown(self._keys, value, at, "")
        given = value if isinstance(value, dict) else {}
        for field in self._readers:
            if not field.also and field.path[0] not in given:
                continue
            keys = (field.key, *field.also)
            settings = [(key, setting) for key in keys if (setting := _value_at(value, key.split("."))) is not None]
            if settings:
                self._fill(field, settings, message, at)

    def _fill(self, field: Field, settings: Sequence[tuple[str, Any]], message: Any, at: KeyPath) -> None:
        """Reads one field. If it is given under several aliases, their values must agree."""
        *path, name = field.target.split(".")
        for part in path:
            message = getattr(message, part)
        first_key = ""
        previous = None
        for key, value in settings:
            key_at = at.below(key.split("."))
            try:
                field.kind.fill(value, message, name, key_at)
            except ValueError as error:
                key_at.refuse(str(error))
            current = value_of(message, name) if len(settings) > 1 else None
            if first_key and current != previous:
                key_at.refuse(f"differs from {first_key}; remove one of them")
            first_key = first_key or key
            previous = current

    def _refuse_unknown(self, tree: Mapping[str, Any], value: Any, at: KeyPath, prefix: str) -> None:
        for key, child in entries(value, at).items():
            node = tree.get(key)
            if isinstance(node, dict):
                self._refuse_unknown(node, child, at[key], f"{prefix}{key}.")
            elif node is not None and node.needs_value and child in (None, ""):
                at[key].refuse(NO_VALUE)
            elif node is None and (problem := self._why_unknown(prefix + key, key, tree, at)):
                at[key].refuse(problem)
                if prefix + key not in self.hints:
                    at.findings.unknown_keys.add(at[key].path)

    def _why_unknown(self, path: str, key: str, known_keys: Mapping[str, Any], at: KeyPath) -> str:
        if path in self.hints:
            return f"is not supported by Fairway ({self.hints[path]})"
        return why_unknown(key, known_keys, at)

    def check(self, message: Any, at: KeyPath, context: Any = None) -> None:
        """Validates the fields that are set. Their rules receive `context`, which defaults to the message."""
        self._check(self._targets, message, at, message if context is None else context)

    def _check(self, tree: Mapping[str, Any], message: Any, at: KeyPath, context: Any) -> None:
        for descriptor, value in message.ListFields():  # skips unset fields, which are the majority
            node = tree.get(descriptor.name)
            if isinstance(node, dict):
                self._check(node, value, at, context)
            elif node is not None:
                key_path = at.below(node.path)
                node.kind.check(value, key_path)
                if node.rule is not None:
                    node.rule(context, key_path)

    def changes(self, before: Any, after: Any, *, restarts: bool = True) -> list[str]:
        """Describes the changes that replace tasks, or the other changes if `restarts` is false."""
        return self.all_changes(before, after)[restarts]

    def all_changes(self, before: Any, after: Any) -> dict[bool, list[str]]:
        """Describes all changes, grouped by whether they replace tasks."""
        reasons: dict[bool, list[str]] = {True: [], False: []}
        if before != after:
            for field, old, new in _differences(self._targets, before, after):
                reasons[field.restarts] += field.kind.changes(field.name, old, new)
        return reasons

    def changed_keys(self, before: Any, after: Any) -> list[str]:
        """Returns the keys of the file whose fields differ."""
        return list(dict.fromkeys(field.key for field, _, _ in _differences(self._targets, before, after)))

    def without_restarts(self) -> Iterator[str]:
        """Yields the targets of the fields that can change without replacing tasks."""
        return (field.target for field in self.fields if field.target and not field.restarts)

    def schema(self) -> Schema:
        """Returns the JSON schema (draft 7) of the table's mapping in the file."""
        return _schema(self._keys)

    def rows(self, prefix: str = "") -> Iterator[tuple[str, Field]]:
        """Yields every field with its full key, including the fields of nested tables."""
        for field in self.fields:
            yield prefix + field.key, field
            inner = getattr(field.kind, "table", None)
            if isinstance(inner, Table):
                yield from inner.rows(f"{prefix}{field.key}{getattr(field.kind, 'between', '.')}")


class Part(Kind):
    """Reads a nested message that has its own table."""

    between = "."  # separates this field's key from its nested keys in the documentation

    def __init__(self, table: Table, *, prepare: Callable[[Any], None] | None = None, short: str = "") -> None:
        """Takes `prepare`, which sets defaults, and `short`, the key for the short syntax.

        A value that is not a mapping is read as `{short: value}`.
        """
        super().__init__()
        self.table = table
        self._prepare = prepare
        self._shorthand_key = short
        self.schema = table.schema()
        if short:
            self.schema = {"anyOf": [Kind.schema, self.schema]}

    def fill(self, value: Any, message: Any, name: str, at: KeyPath) -> None:
        if value is None:
            return
        target = getattr(message, name)
        target.SetInParent()
        self.read(value, target, at)

    def read(self, value: Any, message: Any, at: KeyPath) -> None:
        if self._prepare is not None:
            self._prepare(message)
        if self._shorthand_key and not isinstance(value, dict):
            value = {self._shorthand_key: value}
        self.table.read(value, message, at)

    def check(self, value: Any, at: KeyPath) -> None:
        self.table.check(value, at)

    def changes(self, label: str, old: Any, new: Any) -> list[str]:
        if old is None or new is None:
            return [f"{label} {'removed' if new is None else 'added'}"]
        return [f"{label} {reason}" for reason in self.table.changes(old, new)] or [f"{label} changed"]


class Parts(Part):
    """Reads a list of nested messages. `shown` formats one of them for `fairway plan`."""

    between = "[]."

    def __init__(
        self,
        table: Table,
        *,
        count_max: int = 256,
        prepare: Callable[[Any], None] | None = None,
        short: str = "",
        shown: Callable[[Any], str] | None = None,
        what: str = "entries",
    ) -> None:
        super().__init__(table, prepare=prepare, short=short)
        self._count_max = count_max
        self._format_item = shown
        self._what = what
        self.schema = {"type": "array", "items": self.schema}

    def fill(self, value: Any, message: Any, name: str, at: KeyPath) -> None:
        for key_path, item in elements(value, at):
            self.read(item, getattr(message, name).add(), key_path)

    def check(self, value: Any, at: KeyPath) -> None:
        if len(value) > self._count_max:
            at.refuse(f"has {len(value)} {self._what}; the limit is {self._count_max}")
            return
        for index, item in enumerate(value):
            self.table.check(item, at[index])

    def format_value(self, value: Any) -> str:
        return (
            ", ".join(map(self._format_item, value)) if self._format_item is not None else super().format_value(value)
        )

    def changes(self, label: str, old: Any, new: Any) -> list[str]:
        if self._format_item is None:
            return [f"{label} changed"]
        return set_changes(label, old, new, self._format_item) or [f"{label} changed"]


def why_unknown(key: str, known_keys: Iterable[str], at: KeyPath) -> str:
    """Returns the error message for an unknown key, or "" for an x- key that is meant for another tool."""
    if key == EXTENSION:
        return "has no effect here: it belongs to the file, a service, a network, a volume or a secret"
    if key.startswith("x-"):
        return f"is not known; did you mean {EXTENSION}?" if difflib.get_close_matches(key, [EXTENSION], 1, 0.8) else ""
    if len(at.findings.problems) > PROBLEMS_WITH_ADVICE_MAX:
        return "is not known"
    close_matches = difflib.get_close_matches(key, known_keys, n=1, cutoff=0.75)
    return f"is not known; did you mean {close_matches[0]}?" if close_matches else "is not supported by Fairway"


def value_of(message: Any, name: str) -> Any:
    """Returns the field's value, or None if it is unset."""
    if message.DESCRIPTOR.fields_by_name[name].has_presence:
        return getattr(message, name) if message.HasField(name) else None
    return getattr(message, name) or None


def _insert(tree: dict[str, Any], path: Sequence[str], field: Field) -> bool:
    """Inserts the field into the tree at `path`. Returns False if another field is already there."""
    *parents, last = path
    for part in parents:
        tree = tree.setdefault(part, {})
    return tree.setdefault(last, field) is field


def _differences(tree: Mapping[str, Any], left: Any, right: Any) -> Iterator[tuple[Field, Any, Any]]:
    """Yields (field, old, new) for each difference, in table order. Skips unset fields, which are the majority."""
    old = {descriptor.name: value for descriptor, value in left.ListFields()}
    new = {descriptor.name: value for descriptor, value in right.ListFields()}
    for name in filter((old | new).__contains__, tree):
        if old.get(name) == new.get(name):
            continue
        node = tree[name]
        if isinstance(node, dict):
            yield from _differences(node, getattr(left, name), getattr(right, name))
        else:
            yield node, old.get(name), new.get(name)


def _value_at(value: Any, path: Sequence[str]) -> Any:
    """Returns the value at a path of nested mappings, or None."""
    for key in path:
        value = value.get(key) if isinstance(value, dict) else None
    return value


def _schema(tree: Mapping[str, Any]) -> Schema:
    properties = {}
    for key, node in sorted(tree.items()):
        if isinstance(node, dict):
            properties[key] = _schema(node)
        else:
            description = {"description": node.about} if node.about else {}
            properties[key] = {**node.kind.schema, **description}
    return mapping_schema(properties)


def mapping_schema(properties: dict[str, Schema]) -> Schema:
    return {
        "type": ["object", "null"],
        "properties": properties,
        "patternProperties": {"^x-": {}},
        "additionalProperties": False,
    }
