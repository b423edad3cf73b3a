"""Builds the JSON schema of Fairway's Compose files for editors: `fairway schema compose`.

It uses draft 7 (https://json-schema.org/draft-07), which editors support. The schema covers the types of values;
Fairway's own validation is stricter.
"""

from __future__ import annotations

import json
from typing import Any

from spec.app import APP, NETWORK, VOLUME
from spec.kinds import Flag, Pairs, Schema, choice_schema
from spec.service import SERVICE
from spec.table import mapping_schema

_MULTILINE_DEPTH = 5  # values nested deeper than this are printed on one line
_TEXT: Schema = {"type": "string"}
_TEXTS: Schema = {"anyOf": [_TEXT, {"type": "array", "items": _TEXT}]}
_FILE: dict[str, Schema] = {
    "file": _TEXT,
    "environment": _TEXT,
    "external": {"type": ["boolean", "string", "object"]},
    "name": _TEXT,
    "labels": Pairs.schema,
}
# Service keys that the Compose loader resolves before the fields are read.
_RESOLVED: dict[str, Schema] = {
    "env_file": {
        "anyOf": [
            _TEXT,
            {
                "type": "array",
                "items": {
                    "anyOf": [
                        _TEXT,
                        {
                            "type": "object",
                            "properties": {
                                "path": _TEXT,
                                "required": {"type": "boolean"},
                                "format": choice_schema(["raw"]),
                            },
                            "required": ["path"],
                            "additionalProperties": False,
                        },
                    ]
                },
            },
        ],
        "description": "As in Docker",
    },
    "extends": {
        "anyOf": [
            _TEXT,
            {
                "type": "object",
                "properties": {"service": _TEXT, "file": _TEXT},
                "required": ["service"],
                "additionalProperties": False,
            },
        ],
        "description": "As in Compose",
    },
    "label_file": {**_TEXTS, "description": "As in Docker"},
}


def schema() -> dict[str, Any]:
    """Returns the whole schema as JSON data."""
    service = SERVICE.schema()
    service["properties"] = dict(sorted({**service["properties"], **_RESOLVED}.items()))
    include = {
        "type": "object",
        "properties": {"path": _TEXTS, "project_directory": _TEXT, "env_file": _TEXTS},
        "additionalProperties": False,
    }
    return {
        "$schema": "http://json-schema.org/draft-07/schema#",
        "title": "A Compose file for Fairway",
        **mapping_schema(
            {
                "name": _TEXT,
                "version": {"type": ["string", "number"]},
                "include": {"type": "array", "items": {"anyOf": [_TEXT, include]}},
                "services": _mapping_schema(service),
                "networks": _mapping_schema(NETWORK.schema()),
                "volumes": _mapping_schema(VOLUME.schema()),
                "configs": _mapping_schema(mapping_schema({**_FILE, "content": _TEXT})),
                "secrets": _mapping_schema(
                    mapping_schema({**_FILE, "x-fairway": mapping_schema({"generate": Flag.schema})})
                ),
                **APP.schema()["properties"],
            }
        ),
    }


def _mapping_schema(value_schema: Schema) -> Schema:
    return {"type": ["object", "null"], "additionalProperties": value_schema}


def text() -> str:
    """Returns the schema in its published format, with one line for each service key."""
    return _format_json(schema(), _MULTILINE_DEPTH, "") + "\n"


def _format_json(value: Any, depth: int, indent: str) -> str:
    if not depth or not isinstance(value, dict) or not value:
        return json.dumps(value, sort_keys=True)
    inner = indent + " "
    parts = [f"{inner}{json.dumps(key)}: {_format_json(value[key], depth - 1, inner)}" for key in sorted(value)]
    return "{\n" + ",\n".join(parts) + f"\n{indent}}}"
