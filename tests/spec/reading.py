"""Reads what the tests of spec/ write in YAML."""

from __future__ import annotations

import copy
import functools
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from ruamel.yaml import YAML

from proto import control_pb2 as control
from spec.app import check_app, read_app
from spec.problems import Diagnostics

HERE = Path(__file__).parent


def cases(name: str) -> Any:
    """What a YAML file of this folder holds."""
    return copy.deepcopy(_parsed(name))


@functools.cache
def _parsed(name: str) -> Any:
    return YAML(typ="safe", pure=True).load((HERE / name).read_text())


def read(data: Mapping[str, Any]) -> tuple[control.AppSpec, list[str]]:
    """An app, and everything that a client says of it."""
    findings = Diagnostics()
    values = {
        (kind, name): "secret"
        for kind in ("secrets", "configs")
        for name, part in data.get(kind, {}).items()
        if part.get("environment") == "KEY"
    }
    app = read_app({"name": "shop", **data}, findings, values)
    return app, [str(problem) for problem in (*findings.problems, *check_app(app))]
