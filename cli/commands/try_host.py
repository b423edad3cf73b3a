"""Implements `host check --try`, which runs and removes a small test app and prints a report for a bug tracker."""

from __future__ import annotations

import argparse
import contextlib
import http.client
import json
import os
import secrets
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable
from dataclasses import asdict, dataclass
from pathlib import Path

from cli.printing import humanize, output
from cli.pulling import pull
from cli.shipping.own_wheel import ROOT
from connection import system
from connection.cluster import Cluster
from connection.failure import EXIT_FOUND_BROKEN, EXIT_OK, EXIT_USAGE, CommandFailed
from connection.plain_text import escape_controls
from proto import control_pb2, doctor_pb2

IMAGE = "busybox:stable"
STEP_S_MAX = 300
ROUTE_S_MAX = 10
PROBLEM_CHARACTERS_MAX = 2000
_OPERATION = "check --try"
_CLI_SCRIPT = f"import sys; sys.path.insert(0, {str(ROOT)!r}); from cli.main import program; sys.exit(program())"
_REPORTED_FIELDS = (
    "fairway_version",
    "operating_system",
    "kernel",
    "architecture",
    "containerd_version",
    "cgroup_version",
)


class _Failed(Exception):
    """Reports a failed step, with its output as the message."""


@dataclass(frozen=True)
class _Result:
    step: str
    problem: str = ""


class _Trial:
    """Runs the commands that a user would type, so that failures show the messages that a user would see."""

    def __init__(self, daemon: Cluster, folder: Path, image: str) -> None:
        self.host: dict[str, str] = {}
        self.results: list[_Result] = []
        self._daemon = daemon
        self._folder = folder
        self._image = image
        self._app = f"try-{secrets.token_hex(3)}"
        self._marker = secrets.token_hex(8)
        self._service: dict[str, object] = {}
        self._cleanup_commands: list[tuple[str, ...]] = []

    def run(self, *, in_cluster: bool) -> None:
        stop_signals = system.signals("SIGINT", "SIGTERM", "SIGHUP")
        # Leave ignored signals ignored, as nohup expects.
        handled_signals = [number for number in stop_signals if signal.getsignal(number) != signal.SIG_IGN]
        old_handlers = {number: signal.signal(number, signal.default_int_handler) for number in handled_signals}
        try:
            has_cluster = in_cluster or self._step("create a cluster", self._create_cluster)
            has_image = has_cluster and self._step("get the image", self._get_image)
            if has_image and self._step("run a task with a health check", self._deploy):
                self._step("exec, and signals between processes", self._exec)
                self._step("keep a volume over a restart", self._restart)
                self._step("serve a route on 127.0.0.1", self._request)
        finally:
            for number in handled_signals:
                signal.signal(number, signal.SIG_IGN)
            for command in reversed(self._cleanup_commands):
                self._step(f"clean up: fairway {' '.join(command)}", lambda: self._fairway(*command))  # noqa: B023
            for number, handler in old_handlers.items():
                signal.signal(number, handler)

    def _step(self, name: str, action: Callable[[], object]) -> bool:
        with contextlib.suppress(OSError):  # the terminal may be gone
            print(f"{name} ...", file=sys.stderr, flush=True)
        try:
            action()
        except (_Failed, CommandFailed, OSError, subprocess.SubprocessError, http.client.HTTPException) as error:
            self.results.append(_Result(name, str(error).strip()[-PROBLEM_CHARACTERS_MAX:] or type(error).__name__))
            return False
        self.results.append(_Result(name))
        return True

    def _fairway(self, *arguments: str) -> str:
        process = subprocess.run(
            [sys.executable, "-c", _CLI_SCRIPT, "--socket", self._daemon.target.socket, *arguments],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            errors="replace",
            timeout=STEP_S_MAX,
            cwd=self._folder,
            env={name: value for name, value in os.environ.items() if not name.startswith(("COMPOSE_", "FAIRWAY_"))},
            check=False,
        )
        if process.returncode:
            raise _Failed(process.stdout + process.stderr)
        return process.stdout

    def _create_cluster(self) -> None:
        self._cleanup_commands.append(("leave", "--force"))  # added first, in case `init` is interrupted
        try:
            self._fairway("init", "--name", self._app, "--no-context", "--strict")
        except _Failed:
            self._cleanup_commands.pop()
            raise

    def _get_image(self) -> None:
        """Pulls before the deploy, which would retry a failing pull until its timeout."""
        if not (file := Path(self._image).absolute()).is_file():
            pull(self._daemon, self._image, refresh=False, stream=sys.stderr)
            return
        self._image = f"{self._app}:1"
        self._fairway("image", "load", str(file), "--name", self._image)
        self._cleanup_commands.append(("image", "rm", "--force", self._image))

    def _deploy(self) -> None:
        status = json.loads(self._fairway("status", "-o", "json"))
        self._service = {
            "image": self._image,
            "entrypoint": ["httpd", "-f", "-p", "8000", "-h", "/data"],
            "init": True,
            "volumes": ["data:/data"],
            "healthcheck": {"test": ["CMD", "true"], "interval": "1s"},
            "deploy": {
                "placement": {"constraints": [f"node.id == {status['host']['node_id']}"]},
                "resources": {"limits": {"memory": "64m"}},
            },
        }
        self._cleanup_commands.append(("rm", self._app, "--volumes"))
        try:
            self._apply()
        finally:
            node = json.loads(self._fairway("node", "show", status["host"]["node_id"], "-o", "json"))["node"]
            self.host = {name: node.get("description", {}).get(name, "") for name in _REPORTED_FIELDS}

    def _apply(self) -> None:
        compose = {"name": self._app, "services": {"web": self._service}, "volumes": {"data": {}}}
        (self._folder / "compose.yaml").write_text(json.dumps(compose))
        self._fairway("deploy", "--timeout", "3m")

    def _exec(self) -> None:
        self._fairway(
            "exec", f"{self._app}/web", "--", "sh", "-ec", f"sleep 9 & kill $!; echo {self._marker} >/data/try"
        )

    def _restart(self) -> None:
        self._fairway("restart", f"{self._app}/web")
        self._expect(self._fairway("exec", f"{self._app}/web", "--", "cat", "/data/try"))

    def _request(self) -> None:
        """Adds a route and requests it. This comes last, so that another server on port 80 fails only this step."""
        self._service["x-fairway"] = {"http": {"port": 8000, "routes": [f"{self._app}.invalid"]}}
        self._apply()
        connection = http.client.HTTPConnection("127.0.0.1", timeout=ROUTE_S_MAX)
        try:
            connection.request("GET", "/try", headers={"Host": f"{self._app}.invalid"})
            self._expect(connection.getresponse().read(PROBLEM_CHARACTERS_MAX).decode(errors="replace"))
        finally:
            connection.close()

    def _expect(self, text: str) -> None:
        if text.strip() != self._marker:
            raise _Failed(f"it gave {text!r} instead of what was written")


def try_host(options: argparse.Namespace, host: Cluster, check_reply: doctor_pb2.DoctorReply) -> int:
    if not host.target.socket:
        raise CommandFailed(_OPERATION, "run it on the host itself", EXIT_USAGE)
    status = host.ask_local(_OPERATION).Status(control_pb2.LocalStatusRequest())
    if status.auto_join or status.identity_lost or status.phase == "starting":
        raise CommandFailed(_OPERATION, status.message or "this host is entering its cluster; try again in a moment")
    if status.phase == "member" and status.raft_role == "none":
        raise CommandFailed(_OPERATION, "a worker cannot deploy; run it on a voter, or before the host joins")
    with tempfile.TemporaryDirectory(prefix="fairway-try-") as folder:
        trial = _Trial(host, Path(folder), options.image or IMAGE)
        trial.run(in_cluster=status.phase == "member")
    host_info = {"fairway_version": status.fairway_version, "python": sys.version.split()[0]} | trial.host
    findings = [
        f"{humanize.enum(doctor_pb2.FindingLevel.DESCRIPTOR, finding.level)}: {finding.message}"
        for finding in check_reply.findings
    ]
    lines = [f"{name.removesuffix('_version').replace('_', ' ')}: {value}" for name, value in host_info.items()]
    lines += ["", *(f"{'FAILED' if result.problem else 'ok':<7} {result.step}" for result in trial.results)]
    lines += [f"\n{result.step}:\n{result.problem}" for result in trial.results if result.problem]
    lines += ["", "fairway host check:", *findings] if findings else []
    text = "\n".join(escape_controls(line) for block in lines for line in block.split("\n"))
    output.print_result(
        options, {"host": host_info, "steps": [*map(asdict, trial.results)], "findings": findings}, text
    )
    has_errors = any(finding.level == doctor_pb2.FINDING_LEVEL_ERROR for finding in check_reply.findings)
    return EXIT_FOUND_BROKEN if has_errors or any(result.problem for result in trial.results) else EXIT_OK
