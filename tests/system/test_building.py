"""What a Compose file tells to build is built by the real Buildah, and runs in the cluster without a registry."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.system.cluster import Cluster, run_in_task

pytestmark = [pytest.mark.lab, pytest.mark.release]

COMPOSE = """
name: built
services:
  web:
    build:
      context: .
      args: {WORD: "${WORD:-first}"}
      secrets: [token]
      dockerfile_inline: |
        FROM scratch
        ARG WORD
        COPY busybox page /bin/
        RUN ["/bin/busybox", "sh", "-c", "/bin/busybox echo $$WORD > /word"]
        CMD ["/bin/busybox", "sleep", "1000"]
    stop_grace_period: 0s
  other:
    image: 127.0.0.1:9/other:1
    build: {context: ., dockerfile: Other}
    stop_grace_period: 0s
secrets:
  token: {environment: WORD}
"""


@pytest.fixture
def project(cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, buildah: None) -> Iterator[Path]:
    """A folder with COMPOSE."""
    (tmp_path / "compose.yaml").write_text(COMPOSE)
    (tmp_path / "busybox").write_bytes(Path("/bin/busybox").read_bytes())
    (tmp_path / "busybox").chmod(0o755)
    (tmp_path / "page").write_text("one")
    (tmp_path / "Other").write_text('FROM scratch\nCOPY busybox /bin/\nCMD ["/bin/busybox", "sleep", "1000"]\n')
    monkeypatch.setenv("WORD", "first")
    yield tmp_path
    cluster.let_go("built")


def test_services_are_built_when_they_are_deployed(
    cluster: Cluster, project: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def deploy(*options: str) -> str:
        return cluster.fairway("deploy", str(project / "compose.yaml"), *options).stdout

    def tasks() -> set[str]:
        return {task["meta"]["id"] for task in cluster.tasks("built/web") if task["status"]["ready"]}

    said = deploy()
    assert "Building built-web with buildah" in said and "Building 127.0.0.1:9/other:1" in said
    assert run_in_task(cluster, "built/web", "/bin/busybox", "cat", "/word", "/bin/page") == "first\none"

    before = tasks()
    (project / "page").write_text("two")
    assert "Building" not in deploy()  # the cluster has an image of that name
    assert "Loaded" not in cluster.fairway("build", "-f", str(project / "compose.yaml"), "other").stdout
    assert tasks() == before

    assert "Loaded docker.io/library/built-web:latest" in deploy("--build")
    assert run_in_task(cluster, "built/web", "/bin/busybox", "cat", "/bin/page") == "two"
    after = tasks()
    assert not after & before
    assert "built-web has not changed" in deploy("--build")
    assert tasks() == after

    monkeypatch.delenv("FAIRWAY_BUILDER")
    monkeypatch.setenv("PATH", str(project))
    deploy()
    assert "install Buildah" in cluster.refused("deploy", str(project / "compose.yaml"), "--build")
    assert "install Buildah" in cluster.refused("deploy", str(project / "compose.yaml"), "--name", "unbuilt")


@pytest.mark.parametrize("last_stage", ["", "FROM base\n"], ids=["one-stage", "two-stages"])
def test_a_build_never_gets_the_arguments_of_the_one_before(cluster: Cluster, project: Path, last_stage: str) -> None:
    stage = "FROM scratch AS base\nCOPY busybox /bin/\nARG WORD=default\nENV WORD=$WORD\n"
    (project / "Dockerfile").write_text(f'{stage}{last_stage}CMD ["/bin/busybox", "sleep", "1000"]\n')
    for word in ("staging", "production", ""):
        web = {"build": {"context": ".", "args": {"WORD": word} if word else {}}, "stop_grace_period": "0s"}
        (project / "compose.yaml").write_text(json.dumps({"name": "built", "services": {"web": web}}))
        cluster.fairway("deploy", str(project / "compose.yaml"), "--build", "--settle", "0s")
        assert f"WORD={word or 'default'}" in run_in_task(cluster, "built/web", "/bin/busybox", "env").split()
    cluster.fairway("rm", "built")
    cluster.fairway("image", "rm", "built-web", "--force")
