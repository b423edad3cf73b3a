"""Whose app a deploy changes: fingerprints of where the files are, and the question before another one's app goes."""

from __future__ import annotations

import os
import pty
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from cli.origin import origin_of, repository
from proto import control_pb2
from tests.cli.conftest import Ended
from tests.cli.control_server import ControlServer

Change = control_pb2.ServiceChange


@pytest.mark.parametrize(
    "url",
    [
        "git@github.com:Team/shop.git",
        "https://github.com/team/shop",
        "https://x-access-token:secret@github.com/team/shop.git/",
        "ssh://git@github.com:22/team/shop.git",
    ],
)
def test_a_repository_has_one_name_whatever_its_address(url: str) -> None:
    assert repository(url) == "github.com/team/shop"


def clone(folder: Path, url: str) -> Path:
    (folder / ".git").mkdir(parents=True)
    (folder / ".git/config").write_text(f'[core]\n\tbare = false\n[remote "origin"]\n\turl = {url}\n[branch "x"]\n')
    (folder / "deploy").mkdir()
    return folder / "deploy"


def test_clones_share_their_folder_and_nothing_is_told_in_clear(tmp_path: Path) -> None:
    machines = tmp_path / "one", tmp_path / "two"
    for number, machine in enumerate(machines):
        machine.write_text(f"{number}\n")
    laptop = origin_of(clone(tmp_path / "shop", "git@example.com:team/shop.git"), False, machines[0])
    runner = origin_of(clone(tmp_path / "builds/7", "https://ci:x@example.com/team/shop"), False, machines[1])
    other = origin_of(clone(tmp_path / "blog", "git@example.com:team/blog.git"), False, machines[0])
    assert laptop.folders == runner.folders != other.folders
    assert laptop.machine != runner.machine
    assert b"example.com" not in laptop.SerializeToString()
    assert str(tmp_path).encode() not in origin_of(tmp_path, False).SerializeToString()


def test_a_worktree_is_of_its_repository(tmp_path: Path) -> None:
    main = clone(tmp_path / "main", "https://example.com/team/shop")
    (tmp_path / "main/.git/worktrees/hotfix").mkdir(parents=True)
    (tmp_path / "main/.git/worktrees/hotfix/commondir").write_text("../..\n")
    (tmp_path / "hotfix/deploy").mkdir(parents=True)
    (tmp_path / "hotfix/.git").write_text(f"gitdir: {tmp_path}/main/.git/worktrees/hotfix\n")
    assert origin_of(tmp_path / "hotfix/deploy", False).folders == origin_of(main, False).folders


@pytest.fixture
def compose(tmp_path: Path) -> str:
    (tmp_path / "deploy").mkdir()
    (tmp_path / "deploy/compose.yaml").write_text("services: {web: {image: 'web:1'}}\n")
    return str(tmp_path / "deploy/compose.yaml")


def elsewhere(request: Any, context: Any) -> control_pb2.DeployAppReply:
    plan = control_pb2.PlanAppReply(other_project=True)
    plan.changes.add(action=Change.REMOVE, service="db", replicas_before=1)
    plan.changes.add(action=Change.UPDATE, service="web")
    return control_pb2.DeployAppReply(plan=plan)


def test_another_projects_app_is_replaced_only_when_that_is_said(
    server: ControlServer, fairway: Callable[..., Ended], compose: str
) -> None:
    server.on("DeployApp", elsewhere)
    server.on("PlanApp", lambda request, context: elsewhere(request, context).plan)
    ended = fairway("deploy", "-d", compose)
    assert ended.code == 10
    assert "remove db and change web" in ended.err
    assert "--take-over" in ended.err
    assert not server.asked("PlanApp")[0].origin.named and not server.asked("DeployApp")
    ended = fairway("deploy", "-d", "--take-over", compose)
    assert ended.code == 0
    assert "- service db: 1 task stopped" in ended.out
    assert server.asked("DeployApp")[-1].take_over
    assert "remove db and change web" in fairway("plan", compose).err


@pytest.mark.parametrize(("answer", "code"), [(b"y\n", 0), (b"\n", 10)])
def test_a_person_is_asked(server: ControlServer, compose: str, answer: bytes, code: int) -> None:
    server.on("DeployApp", elsewhere)
    server.on("PlanApp", lambda request, context: elsewhere(request, context).plan)
    ours, theirs = pty.openpty()
    command = [sys.executable, "-m", "cli.main", "deploy", "-d", compose]
    with subprocess.Popen(command, stdin=theirs, stdout=theirs, stderr=theirs, env=os.environ) as process:
        os.close(theirs)
        shown = b""
        while b"[y/N]" not in shown:
            shown += os.read(ours, 4096)
        os.write(ours, answer)
        while process.poll() is None:
            try:
                shown += os.read(ours, 4096)
            except OSError:  # the other side is closed
                break
        assert process.wait() == code, shown
    os.close(ours)
