"""Carries out the steps of a life, with the commands that a user would type."""

from __future__ import annotations

import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path

from bench.dockerd import Dockerd
from bench.programs import output_of
from lab import images
from tests.compose_reference import program
from tests.docker_parity.lives.story import IMAGE, Step
from tests.docker_parity.sides import write_image
from tests.system.cluster import Cluster
from tests.system.conftest import keep_logs, make_lab

CRASH = "kill -USR2 1"


def _image(folder: Path) -> str:
    root = images.base_root()
    root.add_text("probe", Path(__file__).with_name("probe.sh").read_text(), 0o755)
    write_image(path := folder / "image.tar", IMAGE, {"Entrypoint": ["/probe"], "Env": ["PATH=/usr/bin"]}, root.layer())
    return str(path)


def _fetch(port: int) -> list[str]:
    return ["busybox", "timeout", "2", "busybox", "wget", "-Y", "off", "-qO", "/dev/null", f"127.0.0.1:{port}/origin"]


class Compose:
    def __init__(self, host: Dockerd, folder: Path) -> None:
        self.folder = folder
        self._host = host
        self._program = program.find()
        assert self._program is not None, program.MISSING

    def take(self, project: Path, step: Step) -> None:
        if step.kind == "reboot":
            self._host.reboot()
        elif step.kind == "crash":
            self.succeeds_in(project, step.target, CRASH)
        else:
            words = ["up", "-d", "--pull", "never"] if step.kind in ("up", "change", "scale") else [step.kind]
            words += [step.target] if step.kind == "restart" else []
            output_of(self._command(project, *words), f"`docker compose {words[0]}`", self._host.environment)

    def has_settled(self, project: Path) -> bool:
        return True

    def succeeds_in(self, project: Path, service: str, script: str) -> bool:
        command = self._command(project, "exec", "-T", service, "sh", "-c", script)
        return not subprocess.run(command, env=self._host.environment, capture_output=True, check=False).returncode

    def answers(self, port: int) -> bool:
        command = ["nsenter", f"--net=/proc/{self._host.first_process.pid}/ns/net", *_fetch(port)]
        return not subprocess.run(command, capture_output=True, check=False).returncode

    def _command(self, project: Path, *words: str) -> list[str]:
        return [str(self._program), "-f", str(project / "compose.yaml"), "--progress", "quiet", *words]


class Fairway:
    def __init__(self, cluster: Cluster) -> None:
        self.folder = cluster.folder
        self._cluster = cluster

    def take(self, project: Path, step: Step) -> None:
        cluster = self._cluster
        if step.kind == "reboot":
            for host in cluster.lab.hosts():
                cluster.lab.kill(host)
            cluster.make_whole()
        elif step.kind == "crash":
            self.succeeds_in(project, step.target, CRASH)
        else:
            words = ["up", "--pull", "never"] if step.kind in ("up", "change", "scale") else [step.kind]
            words += [step.target] if step.kind == "restart" else []
            with contextlib.chdir(project):
                cluster.fairway(*words)

    def has_settled(self, project: Path) -> bool:
        return all(each["status"].get("ready") for each in self._cluster.tasks() if each["app"] == project.name)

    def succeeds_in(self, project: Path, service: str, script: str) -> bool:
        done = self._cluster.fairway("exec", f"{project.name}/{service}", "--", "sh", "-c", script, ok=False)
        return not done.returncode

    def answers(self, port: int) -> bool:
        return not self._cluster.lab.run_in("host-1", _fetch(port), check=False).returncode


@contextlib.contextmanager
def compose(folder: Path) -> Iterator[Compose]:
    with Dockerd("host-1") as host:
        host.docker("load", "-i", _image(folder))
        yield Compose(host, folder)


@contextlib.contextmanager
def fairway(folder: Path, host_count: int) -> Iterator[Fairway]:
    with make_lab(host_count) as lab:
        cluster = Cluster(lab, folder)
        cluster.fairway("image", "load", _image(folder))
        cluster.fairway("allow", "mount", str(folder / "witness"))
        yield Fairway(cluster)
        keep_logs(lab)
