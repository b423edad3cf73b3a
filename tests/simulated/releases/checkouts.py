"""Checkouts of a project with `build`, and a builder that puts a checkout's `version` file into an image."""

from __future__ import annotations

import hashlib
import json
import subprocess
import tarfile
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from cli.building import builders, images
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.containerd.images import write_archive

COMPOSE = """
name: shop
services:
  web:
    build: .
    image: shop-app
    init: true
    environment: {LEVEL: "${LEVEL:-info}"}
"""


@dataclass
class FakeBuilder:
    folder: Path
    installed: bool = True
    built: list[str] = field(default_factory=list)  # versions
    versions: dict[str, str] = field(default_factory=dict)  # by manifest digest

    def install(self, monkeypatch: pytest.MonkeyPatch) -> FakeBuilder:
        builder = builders.Builder(builders.Kind.BUILDAH, "fake")
        monkeypatch.setattr(builders, "find", lambda *_: builder if self.installed else None)
        monkeypatch.setattr(images, "build", self._build)
        monkeypatch.setattr(images, "_archive", self._archive)
        return self

    def _build(self, _builder: builders.Builder, order: images.BuildSpec, _stream: object) -> str:
        self.built.append(version := Path(order.context, "version").read_text())
        with tarfile.open(write_archive(self.folder / "built.tar", order.image, version)) as tar:
            digest = json.load(tar.extractfile("index.json"))["manifests"][0]["digest"]
            self.versions[digest] = version
            return json.load(tar.extractfile(f"blobs/{digest.replace(':', '/')}"))["config"]["digest"]

    def _archive(self, *_: object) -> Iterator[bytes]:
        yield (self.folder / "built.tar").read_bytes()

    def running(self, cluster: Cluster, service: str = "shop/web") -> list[str]:
        """Returns the versions in the containers that serve."""
        digests = (cluster.container(task).request.image_digest for task in cluster.serving(service))
        return sorted({self.versions[digest] for digest in digests})


def _files_in(folder: Path) -> dict[str, str]:
    return {each.name: each.read_text() for each in folder.iterdir() if each.name != ".git"}


def fake_git(folder: Path, command: str, *_: str) -> str | None:
    """A simulation starts no programs. tests/cli/test_git.py has the real one."""
    if command == "merge-base":
        return None  # as in a shallow clone
    stored = json.loads((folder / ".git").read_text())
    return stored["head"] if command == "log" else "M" * (stored["files"] != _files_in(folder))


class Checkout:
    def __init__(self, cluster: Cluster, name: str = "checkout", compose: str = COMPOSE, version: str = "main") -> None:
        self.cluster, self.folder = cluster, cluster.folder / name
        self.folder.mkdir()
        self.write("compose.yaml", compose)
        self.write("Dockerfile", "FROM scratch\nCOPY version /www/index.html\n")
        self.switch(version)

    def write(self, name: str, text: str) -> None:
        (self.folder / name).write_text(text)

    def switch(self, version: str) -> None:
        self.write("version", version)

    def commit(self, subject: str, unix_s: int = 1) -> str:
        """Records the files for `fake_git`."""
        identifier = hashlib.sha256(subject.encode()).hexdigest()
        self.write(".git", json.dumps({"head": f"{identifier} {unix_s} {subject}", "files": _files_in(self.folder)}))
        return identifier

    def fairway(self, command: str, *options: str, **more: Any) -> subprocess.CompletedProcess[str]:
        return self.cluster.fairway(command, "-f", str(self.folder / "compose.yaml"), *options, **more)

    def deploy(self, *options: str, **more: Any) -> subprocess.CompletedProcess[str]:
        return self.fairway("deploy", "--take-over", *options, **more)
