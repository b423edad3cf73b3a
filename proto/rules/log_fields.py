"""Reads the fields of JSON log lines, and filters lines by them. Pure."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True)
class Filter:
    """Holds one `--where` condition: a field's path, and the value that it must or must not have."""

    path: tuple[str, ...]
    value: str
    wanted: bool  # True for "=", False for "!="


def parse_filter(text: str) -> Filter:
    """Parses a condition such as "level=error" or "http.status!=200". Raises ValueError."""
    name, equals, value = text.partition("=")
    wanted = not name.endswith("!")
    name = name.removesuffix("!").strip()
    if not equals or not name:
        raise ValueError(f"{text!r} is not of the form FIELD=VALUE or FIELD!=VALUE")
    return Filter(tuple(name.split(".")), value, wanted)


def object_of(text: bytes) -> dict[str, Any] | None:
    """Parses a line. Returns None if it is not a JSON object."""
    if not text.lstrip().startswith(b"{"):
        return None
    try:
        record = json.loads(text)
    except (ValueError, RecursionError):  # includes invalid UTF-8
        return None
    return record if isinstance(record, dict) else None


def field(record: dict[str, Any], path: Sequence[str]) -> object:
    """Returns the value at a path, or None. "a.b" means the field "a.b", or else the field "b" inside "a"."""
    if ".".join(path) in record:
        return record[".".join(path)]
    value: object = record
    for name in path:
        value = value.get(name) if isinstance(value, dict) else None
    return value


def text_of(value: object) -> str:
    """Formats a value as JSON, but a string without quotes, and a missing field as ""."""
    if value is None:
        return ""
    return value if isinstance(value, str) else json.dumps(value)


def matches(record: dict[str, Any] | None, filters: Sequence[Filter]) -> bool:
    """Returns whether a line passes all filters. A line that is not a JSON object has no fields."""
    return all((text_of(field(record or {}, rule.path)) == rule.value) == rule.wanted for rule in filters)
