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
_PLAIN = re.compile(r"(?![-.]?\d[\d._:]*$)[A-Za-z0-9/._][\w./@+=,%-]*(?::[\w./@+=,%-]+)*(?: [\w./@+=,%<>!*-]+)*")
_WORDS = frozenset(
    {"y", "n", "yes", "no", "on", "off", "true", "false", "null", "~"}
)  # special values in YAML 1.1, which some parsers still use


def text_of(app: App) -> str:
    """Returns the Compose file, with blank lines between services and between sections."""
    root = CommentedMap({"name": app.name})
    for section in ("services", "networks", "volumes", "configs", "secrets"):
        entries = getattr(app, section)
        if entries:
            root[section] = _value({name: part or None for name, part in entries.items()})
            root.yaml_set_comment_before_after_key(section, before="\n")
    services = root.get("services", {})
    for name in list(services)[1:]:
        services.yaml_set_comment_before_after_key(name, before="\n")
    yaml = YAML()
    yaml.width = 4096  # a string is not folded
    yaml.indent(mapping=2, sequence=4, offset=2)
    yaml.representer.add_representer(
        type(None), lambda dumper, _: dumper.represent_scalar("tag:yaml.org,2002:null", "")
    )
    output = io.StringIO()
    yaml.dump(root, output)
    return re.sub(r"^ *#? *\n(?= *#? *\n)", "", re.sub(r"^ *# *$", "", output.getvalue(), flags=re.M), flags=re.M)


def _value(value: Any) -> Any:
    if isinstance(value, dict):
        return CommentedMap({str(name): _value(entry) for name, entry in value.items()})
    if isinstance(value, list):
        found = CommentedSeq([_value(entry) for entry in value])
        simple = not any(
            isinstance(entry, dict | list) or (isinstance(entry, str) and "\n" in entry) for entry in value
        )
        if simple and sum(len(str(entry)) + 4 for entry in value) <= _FLOW_LENGTH:
            found.fa.set_flow_style()
        return found
    if not isinstance(value, str):
        return value
    if "\n" in value.rstrip("\n") and not re.search(r"[ \t]$|^[ \t]|[^\n\x20-\x7e\xa0-\ud7ff]", value, flags=re.M):
        return LiteralScalarString(value)
    if _PLAIN.fullmatch(value) and value.lower() not in _WORDS:
        return value
    return DoubleQuotedScalarString(value)
