"""`fairway ui` as a process, in front of a scripted server."""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import httpx
import pytest

from proto.accounts_api_pb2 import GetCallerReply
from proto.contexts_pb2 import GetContextReply
from tests.cli.control_server import ControlServer

ROOT = Path(__file__).parents[2]
API = "/fairway.v1.Control/"


def browser(origin: str) -> httpx.Client:
    return httpx.Client(base_url=origin, trust_env=False, timeout=30, verify=False)


@dataclass
class Ui:
    process: subprocess.Popen[str]
    first_link: str

    @property
    def origin(self) -> str:
        return self.first_link.partition("/auth/")[0]

    def link(self) -> str:
        assert self.process.stdin is not None and self.process.stdout is not None
        print(file=self.process.stdin, flush=True)
        return self.process.stdout.readline().strip()

    def signed_in(self) -> httpx.Client:
        client = browser(self.origin)
        client.headers["fairway-key"] = client.get(self.link()).headers["location"].partition("#key=")[2]
        return client


@contextlib.contextmanager
def running_ui(*arguments: str, **environment: str) -> Iterator[Ui]:
    command = [sys.executable, "-m", "cli.main", "ui", "--port", "0", *arguments]
    pipes = subprocess.PIPE
    environment = {"PATH": os.environ["PATH"], **environment}
    with subprocess.Popen(command, cwd=ROOT, env=environment, stdin=pipes, stdout=pipes, stderr=pipes, text=True) as ui:
        assert ui.stdout is not None and ui.stderr is not None
        try:
            link = ui.stdout.readline().strip()
            assert link, ui.stderr.read()
            yield Ui(ui, link)
            ui.terminate()
            assert ui.wait(30) == 0
            assert len((said := ui.stderr.read()).splitlines()) == 1, said
        finally:
            ui.kill()


def script_basics(server: ControlServer) -> None:
    server.on("GetContext", GetContextReply(has_leader=True))
    server.on("GetCaller", GetCallerReply(actor="user/anna"))


@pytest.fixture(scope="module")
def _served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[ControlServer, Ui]]:
    server = ControlServer(tmp_path_factory.mktemp("ui") / "fairwayd.sock")
    script_basics(server)
    try:
        with running_ui("--no-browser", FAIRWAY_SOCKET=str(server.socket)) as ui:
            yield server, ui
    finally:
        server.stop()


@pytest.fixture
def server(_served: tuple[ControlServer, Ui]) -> ControlServer:
    _served[0].handlers.clear()
    _served[0].requests.clear()
    script_basics(_served[0])
    return _served[0]


@pytest.fixture
def ui(_served: tuple[ControlServer, Ui]) -> Ui:
    return _served[1]


@pytest.fixture
def page(ui: Ui) -> Iterator[httpx.Client]:
    with contextlib.closing(ui.signed_in()) as client:
        yield client
