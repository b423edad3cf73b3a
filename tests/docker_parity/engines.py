"""Carries out the steps of an app's life, with the commands that a user would type. Each app may have its own thread."""

from __future__ import annotations

import contextlib
import subprocess
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from bench.dockerd import Dockerd
from bench.programs import output_of
from tests.compose_reference import program
from tests.system.cluster import Cluster
from tests.system.conftest import keep_logs, make_lab


class Compose:
    def __init__(self, host: Dockerd, folder: Path) -> None:
        self.folder = folder
        self._host = host
        self._program = program.find()
        assert self._program is not None, program.MISSING

    def take(self, project: Path, command: str, *services: str) -> None:
        """Runs `up`, `restart`, `stop`, `start` or `down` in the project's folder."""
        words = [command, *(["-d", "--pull", "never"] if command == "up" else []), *services]
        output_of(self._command(project, *words), f"`docker compose {command}`", self._host.environment)

    def reboot(self) -> None:
        self._host.reboot()

    def allow_mount(self, folder: Path) -> None:
        """Does nothing: Docker allows every mount."""

    def has_settled(self, project: Path) -> bool:
        return True

    def succeeds_in(self, project: Path, service: str, script: str) -> bool:
        command = self._command(project, "exec", "-T", service, "sh", "-c", script)
        return not subprocess.run(command, env=self._host.environment, capture_output=True, check=False).returncode

    def on_host(self, command: Sequence[str]) -> subprocess.CompletedProcess[str]:
        """Runs a client of published ports."""
        enter = ["nsenter", f"--net=/proc/{self._host.first_process.pid}/ns/net"]
        return subprocess.run([*enter, *command], capture_output=True, text=True, check=False)

    def _command(self, project: Path, *words: str) -> list[str]:
        return [str(self._program), "-f", str(project / "compose.yaml"), "--progress", "quiet", *words]


class Fairway:
    """Has the methods of `Compose`."""

    def __init__(self, cluster: Cluster) -> None:
        self.folder = cluster.folder
        self.cluster = cluster

    def take(self, project: Path, command: str, *services: str) -> None:
        self.cluster.fairway(command, *(["--pull", "never"] if command == "up" else []), *services, cwd=project)

    def reboot(self) -> None:
        for host in self.cluster.lab.hosts():
            self.cluster.lab.kill(host)
        self.cluster.make_whole()

    def allow_mount(self, folder: Path) -> None:
        self.cluster.fairway("allow", "mount", str(folder))

    def has_settled(self, project: Path) -> bool:
        return all(each["status"].get("ready") for each in self.cluster.tasks() if each["app"] == project.name)

    def succeeds_in(self, project: Path, service: str, script: str) -> bool:
        return not self.cluster.fairway("exec", service, "--", "sh", "-c", script, ok=False, cwd=project).returncode

    def on_host(self, command: Sequence[str]) -> subprocess.CompletedProcess[str]:
        return self.cluster.lab.run_in("host-1", list(command), check=False)


Engine = Compose | Fairway


@contextlib.contextmanager
def compose(folder: Path, archives: Iterable[Path]) -> Iterator[Compose]:
    with Dockerd("host-1") as host:
        for archive in archives:
            host.docker("load", "-i", str(archive))
        yield Compose(host, folder)


@contextlib.contextmanager
def fairway(folder: Path, archives: Iterable[Path], host_count: int) -> Iterator[Fairway]:
    with make_lab(host_count) as lab:
        cluster = Cluster(lab, folder)
        for archive in archives:
            cluster.fairway("image", "load", str(archive))
        yield Fairway(cluster)
        keep_logs(lab)
