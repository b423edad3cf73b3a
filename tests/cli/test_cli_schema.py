"""The JSON schema of Compose files takes what the reader takes."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import pytest
from ruamel.yaml import YAML

from spec import schema
from tests.cli.conftest import Ended
from tests.cli.example_files import FILES, REFUSED

PUBLISHED = Path(__file__).parents[2] / "docs" / "compose.schema.json"


def types(part: Mapping[str, Any]) -> list[str]:
    found = part.get("type", [])
    return [found] if isinstance(found, str) else list(found)


def faults(value: Any, part: Mapping[str, Any], path: str = "") -> list[str]:
    """What JSON Schema says against a value: the keywords that the schema uses."""
    if "anyOf" in part:
        tried = [faults(value, each, path) for each in part["anyOf"]]
        return [] if [] in tried else min(tried, key=len)
    if "enum" in part and value not in part["enum"]:
        return [f"{path}: {value!r} is none of {part['enum']}"]
    kinds = {dict: "object", list: "array", str: "string", bool: "boolean", int: "integer", float: "number"}
    kind = "null" if value is None else kinds[type(value)]
    if types(part) and kind not in types(part) and not (kind == "integer" and "number" in types(part)):
        return [f"{path}: is {kind}"]
    if "pattern" in part and not re.search(part["pattern"], value):
        return [f"{path}: has another pattern"]
    found = []
    if isinstance(value, dict):
        found += [f"{path}: has no {name}" for name in part.get("required", ()) if name not in value]
        for name, below in value.items():
            rules = [part["properties"][name]] if name in part.get("properties", {}) else []
            rules += [rule for pattern, rule in part.get("patternProperties", {}).items() if re.search(pattern, name)]
            more = part.get("additionalProperties", True)
            if not rules and more is False:
                found.append(f"{path}.{name}: is not known")
            for rule in rules or ([more] if isinstance(more, dict) else []):
                found += faults(below, rule, f"{path}.{name}")
    if isinstance(value, list) and "items" in part:
        for below in value:
            found += faults(below, part["items"], f"{path}[]")
    return found


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_what_the_parser_takes_the_schema_takes(path: Path) -> None:
    text = path.read_text()
    found = faults(YAML(typ="safe", pure=True).load(re.sub("!(override|reset) ", "", text)), schema.schema())
    if not REFUSED.search(text):
        assert found == []


@pytest.mark.parametrize(
    ("text", "fault"),
    [
        ("{services: {a: {image: a, x-fairway: {balance: {policy: fair}}}}}", "'fair' is none of"),
        ("{services: {a: {image: a, x-fairway: {balanse: {}}}}}", ".balanse: is not known"),
        ("{services: {a: {image: a, comand: b}}}", ".comand: is not known"),
        ("{services: {a: {image: a, ulimits: {frob: 1}}}}", ".frob: is not known"),
        ("{networks: {a: {x-fairway: {default: ajar}}}}", "'ajar' is none of"),
    ],
)
def test_what_the_schema_refuses(text: str, fault: str) -> None:
    assert fault in "".join(faults(YAML(typ="safe", pure=True).load(text), schema.schema()))


def test_a_variable_may_stand_for_a_word() -> None:
    text = "{services: {a: {image: a, deploy: {endpoint_mode: '${MODE}', replicas: '${N}'}, init: '${INIT}'}}}"
    assert faults(YAML(typ="safe", pure=True).load(text), schema.schema()) == []


def test_the_schema_is_printed_and_published(fairway: Callable[..., Ended]) -> None:
    ended = fairway("schema", "compose")
    assert ended.code == 0
    assert json.loads(ended.out)["$schema"].startswith("http://json-schema.org/draft-07")
    assert ended.out == schema.text()
    assert PUBLISHED.read_text() == ended.out, "run: python -m spec.reference"
