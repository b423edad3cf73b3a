"""Serialises a Compose project as a file that both Compose and Fairway can read back."""

from __future__ import annotations

import io
import json
import re
from collections.abc import Mapping
from typing import Any

from ruamel.yaml import YAML
from ruamel.yaml.nodes import ScalarNode
from ruamel.yaml.representer import SafeRepresenter

from cli.compose.yaml_scalars import value_of

_ORDER = ("name", "services", "networks", "volumes", "secrets", "configs")
_NAMED_SECTIONS = frozenset(_ORDER[1:])
# YAML 1.1 reads these as booleans, so they are quoted.
_YAML_1_1_BOOLEANS = frozenset({"y", "n", "yes", "no", "on", "off"})
_YAML_1_1_NUMBER = re.compile(r"[-+]?[0-9][0-9_:.,eExXoObB-]*")
# Keys that are omitted when empty, as (section, key).
_OMITTED_IF_EMPTY = frozenset(
    {
        ("services", "command"),
        ("services", "entrypoint"),
        ("deploy", "resources"),
        ("deploy", "placement"),
        ("networks", "ipam"),
    }
)


def as_json(data: Mapping[str, Any], *, escape: bool) -> str:
    """Returns the project as JSON. `escape` doubles dollar signs so that they are not read as variables."""
    return json.dumps(_order_sections(_escaped(data) if escape else data), indent=2, ensure_ascii=False) + "\n"


def as_yaml(data: Mapping[str, Any], *, escape: bool) -> str:
    """Returns the project as YAML, omitting empty defaults."""
    yaml = YAML(typ="safe", pure=True)
    yaml.Representer = _Representer
    yaml.default_flow_style = False
    yaml.sort_base_mapping_type_on_output = False  # type: ignore[assignment]
    yaml.indent(mapping=2, sequence=4, offset=2)
    yaml.width = 1 << 20
    stream = io.StringIO()
    yaml.dump(_order_sections(_without_empty_defaults(_escaped(data) if escape else data)), stream)
    return stream.getvalue()


def _escaped(value: Any) -> Any:
    if isinstance(value, Mapping):
        return {key: _escaped(child) for key, child in value.items()}
    if isinstance(value, list):
        return [_escaped(child) for child in value]
    return value.replace("$", "$$") if isinstance(value, str) else value


def _order_sections(data: Mapping[str, Any]) -> dict[str, Any]:
    """Puts the sections in the conventional order, and sorts their entries by name."""
    keys = sorted(data, key=lambda key: (_ORDER.index(key) if key in _ORDER else len(_ORDER), key))
    return {key: dict(sorted(data[key].items())) if key in _NAMED_SECTIONS else data[key] for key in keys}


def _without_empty_defaults(data: Mapping[str, Any]) -> dict[str, Any]:
    result = {**data}
    for kind in ("services", "networks"):
        if kind in data:
            result[kind] = {name: _without_empty_keys(definition, kind) for name, definition in data[kind].items()}
    return result


def _without_empty_keys(definition: Any, kind: str) -> Any:
    if not isinstance(definition, Mapping):
        return definition
    result = {
        key: value
        for key, value in definition.items()
        if (kind, key) not in _OMITTED_IF_EMPTY or value not in (None, {})
    }
    if isinstance(result.get("deploy"), Mapping):
        result["deploy"] = _without_empty_keys(result["deploy"], "deploy")
    return result


class _Representer(SafeRepresenter):
    def ignore_aliases(self, data: Any) -> bool:
        return True


def _represent_string(representer: SafeRepresenter, value: str) -> ScalarNode:
    style = None
    if "\n" in value and value.strip("\n") and all(char.isprintable() or char == "\n" for char in value):
        style = "|"
    elif value_of(value) is not value or value.lower() in _YAML_1_1_BOOLEANS or _YAML_1_1_NUMBER.fullmatch(value):
        style = '"'
    return representer.represent_scalar("tag:yaml.org,2002:str", value, style=style)


_Representer.add_representer(str, _represent_string)
