"""Tab in real shells, behind a pseudo-terminal: what is typed, and the command line that it leads to."""

from __future__ import annotations

import os
import pty
import select
import shlex
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from cli.main import main
from connection import contexts
from proto import control_pb2, objects_pb2
from tests.cli.control_server import ControlServer
from tests.cli.listings import service, task

ROOT = Path(__file__).parents[2]
SECONDS_MAX = 60.0
SHELLS = {
    "bash": ["bash", "--norc", "--noprofile", "-i"],
    "zsh": ["zsh", "-f", "-i"],
    "fish": ["fish", "-i"],
}
# A tab completes the word; where only one is left, a space follows it.
TYPED = {
    "depl\tcom\t": "deploy compose.yaml",
    "deploy --env-file com\t": "deploy --env-file compose.yaml",
    "deploy --pull al\tcompose.yaml": "deploy --pull always compose.yaml",
    "ps --qu\tshop": "ps --quiet shop",
    "ps --host ho\tshop": "ps --host host-1 shop",
    "show shop/w\t": "show shop/web",
    "logs -f --tail 5 we\t": "logs -f --tail 5 web",
    "exec -it --user 0 shop/d\tsh": "exec -it --user 0 shop/db sh",
    "rm blo\t": "rm blog",
    "scale shop/w\t3": "scale shop/web=3",
    "host dr\tho\t": "host drain host-1",
    "volume sh\tshop/da\t": "volume show shop/data",
    "network show shop/de\t": "network show shop/default",
    "image rm redis:\t": "image rm redis:7",
    "secret rm pass\t": "secret rm password",
    "inspect vol\tshop": "inspect volume shop",
    "context use pr\t": "context use prod",
    "--context pr\tls": "--context prod ls",
    "network encryption set wi\t": "network encryption set wireguard",
}


class Shell:
    """An interactive shell in which `fairway` prints its arguments, but answers completion itself."""

    def __init__(self, name: str, folder: Path) -> None:
        programs = folder / "bin"
        programs.mkdir()
        # Without this folder fish leaves a process behind that reads every manual page.
        (folder / ".local/share/fish/generated_completions").mkdir(parents=True)
        fairway = programs / "fairway"
        real = f"PYTHONPATH={ROOT} {sys.executable} -m cli.main"
        fairway.write_text(
            f'#!/bin/sh\ncase " $* " in *" __complete "*) {real} "$@"; exit ;; esac\necho "typed: $* :end"\n'
        )
        fairway.chmod(0o755)
        environment = dict(os.environ, HOME=str(folder), PATH=f"{programs}:{os.environ['PATH']}", TERM="xterm")
        self.master, slave = pty.openpty()
        self.child = subprocess.Popen(
            ["setsid", "--ctty", *SHELLS[name]],  # fish wants a terminal of its own
            stdin=slave,
            stdout=slave,
            stderr=slave,
            cwd=folder,
            env={key: value for key, value in environment.items() if not key.startswith("XDG_")},
        )
        os.close(slave)
        self.seen = ""

    def run(self, typed: str, end: str) -> str:
        """What it prints until `end`."""
        self.seen = ""
        os.write(self.master, typed.encode())
        deadline = time.monotonic() + SECONDS_MAX
        while end not in self.seen:
            left = deadline - time.monotonic()
            assert left > 0, f"{typed!r} led to {self.seen!r}"
            if select.select([self.master], [], [], left)[0]:
                self.seen += os.read(self.master, 65536).decode(errors="replace")
        return self.seen

    def close(self) -> None:
        self.child.kill()
        self.child.wait(timeout=SECONDS_MAX)
        os.close(self.master)


@pytest.fixture
def cluster(server: ControlServer, tmp_path: Path) -> ControlServer:
    blog = objects_pb2.Service(app="blog", meta=objects_pb2.Meta(name="pages"))
    listing = control_pb2.ListTasksReply(services=[service("web", 1), service("db", 1), blog], tasks=[task("api", 1)])
    server.on("ListTasks", listing)
    server.on("ListNodes", control_pb2.ListNodesReply(nodes=[{"node": {"meta": {"name": "host-1"}}}]))
    server.on("ListImages", control_pb2.ListImagesReply(images=[{"meta": {"name": "docker.io/library/redis:7"}}]))
    server.on("ListFiles", control_pb2.ListFilesReply(files=[{"file": {"meta": {"name": "password"}}}]))
    stored = {"app": "shop", "meta": {"name": "data"}}, {"app": "shop", "meta": {"name": "default"}}
    server.on("Inspect", control_pb2.InspectReply(volumes=[stored[0]], networks=[stored[1]]))
    pem = {"certificate": b"", "key": b"", "ca": b""}
    contexts.add(contexts.read(tmp_path / "config"), "prod", ["192.0.2.1"], pem)
    return server


@pytest.fixture(
    params=["bash", *(pytest.param(name, marks=[pytest.mark.root, pytest.mark.release]) for name in ("zsh", "fish"))]
)
def shell(request: pytest.FixtureRequest, cluster: ControlServer, tmp_path: Path) -> Iterator[Shell]:
    folder = tmp_path / "here"
    folder.mkdir()
    (folder / "compose.yaml").touch()
    started = Shell(request.param, folder)
    with (folder / "script").open("w") as script:
        subprocess.run(
            [sys.executable, "-m", "cli.main", "completion", request.param], stdout=script, check=True, cwd=ROOT
        )
    try:
        started.run(f"source {shlex.quote(str(folder / 'script'))}; echo rea''dy\n", "ready")
        yield started
    finally:
        started.close()


def test_tab_completes_commands_options_names_and_files(shell: Shell) -> None:
    for typed, meant in TYPED.items():
        found = shell.run(f"fairway {typed}\n", ":end\r")
        assert f"typed: {meant} :end" in found, (typed, found)


def test_a_cluster_that_does_not_answer_is_no_reason_for_a_word(capfd: pytest.CaptureFixture[str]) -> None:
    assert main(["--socket", "/nowhere", "__complete", "TASK|FILE"]) == 0
    assert capfd.readouterr() == ("", "")
