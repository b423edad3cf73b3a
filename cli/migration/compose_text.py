"""Formats an app as a readable Compose file."""

from __future__ import annotations

import io
import re
from typing import Any

from ruamel.yaml import YAML
from ruamel.yaml.comments import CommentedMap, CommentedSeq
from ruamel.yaml.scalarstring import DoubleQuotedScalarString, LiteralScalarString

from cli.migration.app import App

_FLOW_LENGTH = 90  # maximum length of a list written on one line
_NEEDS_NO_QUOTES = re.compile(
    r"(?![-.]?\d[\d._:]*$)[A-Za-z0-9/._][\w./@+=,%-]*(?::[\w./@+=,%-]+)*(?: [\w./@+=,%<>!*-]+)*"
)
# Special values in YAML 1.1, which some parsers still use.
_RESERVED_WORDS = frozenset({"y", "n", "yes", "no", "on", "off", "true", "false", "null", "~"})


def text_of(app: App) -> str:
    """Returns the Compose file, with blank lines between services and between sections."""
    root = CommentedMap({"name": app.name})
    for section in ("services", "networks", "volumes", "configs", "secrets"):
        entries = getattr(app, section)
        if entries:
            root[section] = _to_yaml_value({name: definition or None for name, definition in entries.items()})
            root.yaml_set_comment_before_after_key(section, before="\n")
    services = root.get("services", {})
    for name in list(services)[1:]:
        services.yaml_set_comment_before_after_key(name, before="\n")
    yaml = YAML()
    yaml.width = 4096  # wide enough that strings are not folded
    yaml.indent(mapping=2, sequence=4, offset=2)
    yaml.representer.add_representer(
        type(None), lambda dumper, _: dumper.represent_scalar("tag:yaml.org,2002:null", "")
    )
    output = io.StringIO()
    yaml.dump(root, output)
    return re.sub(r"^ *#? *\n(?= *#? *\n)", "", re.sub(r"^ *# *$", "", output.getvalue(), flags=re.M), flags=re.M)


def _to_yaml_value(value: Any) -> Any:
    if isinstance(value, dict):
        return CommentedMap({str(name): _to_yaml_value(entry) for name, entry in value.items()})
    if isinstance(value, list):
        sequence = CommentedSeq([_to_yaml_value(entry) for entry in value])
        simple = not any(
            isinstance(entry, dict | list) or (isinstance(entry, str) and "\n" in entry) for entry in value
        )
        if simple and sum(len(str(entry)) + 4 for entry in value) <= _FLOW_LENGTH:
            sequence.fa.set_flow_style()
        return sequence
    if not isinstance(value, str):
        return value
    if "\n" in value.rstrip("\n") and not re.search(r"[ \t]$|^[ \t]|[^\n\x20-\x7e\xa0-\ud7ff]", value, flags=re.M):
        return LiteralScalarString(value)
    if _NEEDS_NO_QUOTES.fullmatch(value) and value.lower() not in _RESERVED_WORDS:
        return value
    return DoubleQuotedScalarString(value)
