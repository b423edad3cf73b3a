"""Reads Compose text in tests."""

from __future__ import annotations

import textwrap
from pathlib import Path

import pytest

from cli.compose import project
from cli.compose.problems import ComposeRefused
from proto import objects_pb2


def parse(text: str, **variables: str) -> project.Project:
    return project.parse(textwrap.dedent(text), "compose.yaml", Path("/somewhere/shop"), variables)


def service(lines: str, **variables: str) -> objects_pb2.ServiceSpec:
    """A file with one service "web" whose keys are `lines`, and volumes and networks to refer to."""
    text = "services:\n  web:\n    image: web:1\n" + textwrap.indent(textwrap.dedent(lines), "    ")
    text += "\n  db: {image: db, restart: 'no'}\nvolumes: {data: {}}\nnetworks: {front: {}}\n"
    return project.parse(text, "compose.yaml", Path("/x/shop"), variables).spec.services["web"]


def problems(text: str, **variables: str) -> list[str]:
    with pytest.raises(ComposeRefused) as refused:
        parse(text, **variables)
    return str(refused.value).splitlines()
