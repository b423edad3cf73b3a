"""A build sends the cluster the image that was built, and no other tag of its repository."""

from __future__ import annotations

import io
from pathlib import Path

import pytest

from cli.building import images
from cli.building.builders import Builder, Kind

# Like Docker, it exports all tags of a name that has none.
DOCKER = """#!/bin/sh
[ "$1" = save ] || exit 0
case ${2##*/} in *:*) echo "$2" ;; *) echo "$2:latest" "$2:v1" ;; esac
"""


@pytest.mark.parametrize("kind", [Kind.DOCKER, Kind.BUILDX])
@pytest.mark.parametrize(
    ("name", "exported"),
    [("hello-web", "hello-web:latest"), ("hub:5000/web", "hub:5000/web:latest"), ("hello-web:v2", "hello-web:v2")],
)
def test_docker_exports_one_tag(tmp_path: Path, kind: Kind, name: str, exported: str) -> None:
    program = tmp_path / "docker"
    program.write_text(DOCKER)
    program.chmod(0o755)
    builder = Builder(kind=kind, program=str(program))
    built = images.build(builder, images.BuildSpec(name, str(tmp_path), ()), io.StringIO())
    assert b"".join(images._archive(builder, built, "load")).decode().split() == [exported]
