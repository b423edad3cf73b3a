"""Explains what each key of a Compose project means on a cluster, using the tables in `spec/`.

A table lists the supported keys of a service, network or volume, each with its description.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from cli.compose.model import Model
from cli.compose.tree import Path, Place, format_key_path
from spec.app import NETWORK, VOLUME
from spec.service import SERVICE
from spec.table import Table

_TABLES = {"services": SERVICE, "networks": NETWORK, "volumes": VOLUME}
_LINK = re.compile(r"\[([^]]*)\]\([^)]*\)")
_IMPLIED: tuple[Any, ...] = (None, {}, [], {"default": None})  # defaults that loading adds for absent keys


@dataclass(frozen=True)
class KeyExplanation:
    place: Place
    key: str
    meaning: str


def explain_keys(model: Model) -> list[KeyExplanation]:
    """Explains every key written in the files, in line order."""
    explanations = []
    for kind, table in _TABLES.items():
        descriptions = _key_descriptions(table)
        for name, definition in model.data.get(kind, {}).items():
            path = (kind, name)
            explanations += [
                KeyExplanation(model.place(key_path), format_key_path(key_path), meaning)
                for key_path, meaning in _meanings(definition, path, "", descriptions, table)
                if model.place(key_path) != model.place(path)  # an implied key has its parent's location
            ]
    return sorted(explanations, key=lambda entry: (entry.place.file, entry.place.line, entry.place.column))


def _key_descriptions(table: Table) -> dict[str, str]:
    """Returns the description of each key, taken from the first row that has one."""
    descriptions: dict[str, str] = {}
    for key, field in table.rows():
        for name in (key, *field.also):  # `also` lists the key's aliases
            descriptions[name] = descriptions.get(name) or _strip_markup(field.about)
    return descriptions


def _strip_markup(text: str) -> str:
    return _LINK.sub(r"\1", text).replace("**", "")


def _meanings(
    value: Any, path: Path, key: str, descriptions: Mapping[str, str], table: Table
) -> Iterator[tuple[Path, str]]:
    if not isinstance(value, dict):
        return
    for step, child in value.items():
        child_key = f"{key}.{step}" if key else step
        child_path = (*path, step)
        if child in _IMPLIED:
            continue
        if descriptions.get(child_key):
            yield child_path, descriptions[child_key]
        if any(name.startswith(f"{child_key}.") for name in descriptions):
            yield from _meanings(child, child_path, child_key, descriptions, table)
        elif child_key in table.hints:
            yield child_path, f"Not supported: {table.hints[child_key]}"
        elif child_key not in descriptions and not step.startswith("x-"):
            yield child_path, "Not supported"
