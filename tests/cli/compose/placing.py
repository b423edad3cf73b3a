"""Reads Compose text in tests of placement."""

from __future__ import annotations

import textwrap
from pathlib import Path

from cli.compose import project
from proto import objects_pb2


def parse(lines: str) -> objects_pb2.ServiceSpec:
    text = "services:\n  web:\n    image: web:1\n" + textwrap.indent(textwrap.dedent(lines), "    ")
    text += "\n  db: {image: db}\n"
    return project.parse(text, "compose.yaml", Path("/x/shop"), {}).spec.services["web"]
