"""The first builder that works is used, whatever it is called."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from cli.building.builders import Kind, find
from connection.failure import CommandFailed

Install = Callable[[str, str], None]


@pytest.fixture
def install(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Install:
    """Puts a shell script among the programs, of which there are no others."""
    monkeypatch.setenv("PATH", str(tmp_path))

    def add(name: str, script: str) -> None:
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)

    return add


@pytest.mark.parametrize(
    ("docker", "kind"),
    [
        ("exit 0", Kind.BUILDX),
        ('[ "$1" != buildx ]', Kind.DOCKER),
        ("echo podman version 4.3.1", Kind.PODMAN),
        ('[ "$1" != version ]', Kind.BUILDAH),  # its daemon does not answer
    ],
)
def test_docker_is_what_it_says(install: Install, docker: str, kind: Kind) -> None:
    install("docker", docker)
    install("buildah", "exit 0")
    found = find("build", {})
    assert found is not None and found.kind is kind


def test_there_may_be_none(install: Install) -> None:
    assert find("build", {}) is None
    with pytest.raises(CommandFailed, match="podman is not installed"):
        find("build", {"FAIRWAY_BUILDER": "podman"})
    with pytest.raises(CommandFailed, match="'make' is not a supported builder"):
        find("build", {"FAIRWAY_BUILDER": "podman"}, "make")
