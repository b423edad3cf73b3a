"""Carries out the steps of an app's life, with the commands that a user would type. Apps may run in threads."""

from __future__ import annotations

import contextlib
import subprocess
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from bench.dockerd import Dockerd
from bench.programs import output_of, wait
from tests.compose_reference import program
from tests.system.cluster import WAIT_SECONDS_MAX, Cluster
from tests.system.conftest import keep_logs, make_lab

POLL_S = 1.0
LOG_LINES_MAX = 30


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

    def crash(self, project: Path, service: str) -> None:
        """Kills the main process of a service's only container, and returns once the engine has noticed."""
        container = output_of(
            self._command(project, "ps", "-q", service), "`docker compose ps`", self._host.environment
        )

        def process_id() -> int:
            return self._host.get(f"/containers/{container.strip()}/json")["State"]["Pid"]

        old = process_id()
        assert old, f"{service} does not run"
        # `docker kill` would turn the restart policy off.
        enter = ["nsenter", f"--pid=/proc/{self._host.first_process.pid}/ns/pid"]
        output_of([*enter, "sh", "-c", f"kill -KILL {old}"], "`kill`")
        wait(lambda: process_id() != old, f"{service} has ended", WAIT_SECONDS_MAX, POLL_S)

    def logs(self, project: Path) -> str:
        command = self._command(project, "logs", "--tail", str(LOG_LINES_MAX))
        done = subprocess.run(command, env=self._host.environment, capture_output=True, text=True, check=False)
        return done.stdout + done.stderr

    def network(self) -> Path:
        """Returns the network namespace in which 127.0.0.1 has the published ports."""
        return Path(f"/proc/{self._host.first_process.pid}/ns/net")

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
        enter = ["nsenter", f"--net={self.network()}"]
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

    def crash(self, project: Path, service: str) -> None:
        def running() -> list[str]:
            tasks = self.cluster.tasks(f"{project.name}/{service}")
            return [each["meta"]["id"] for each in tasks if each["status"]["state"] == "running"]

        (old,) = running()
        self.cluster.fairway("signal", old, "-s", "KILL")
        wait(lambda: old not in running(), f"{service} has ended", WAIT_SECONDS_MAX, POLL_S)

    def logs(self, project: Path) -> str:
        commands = (("ps", "-a"), ("logs", "--tail", str(LOG_LINES_MAX)))
        results = (self.cluster.fairway(*words, project.name, ok=False) for words in commands)
        return "".join(done.stdout + done.stderr for done in results)

    def network(self) -> Path:
        return self.cluster.lab.host_namespace("host-1")

    def reboot(self) -> None:
        for host in self.cluster.lab.hosts():
            self.cluster.lab.kill(host)
        self.cluster.make_whole()

    def allow_mount(self, folder: Path) -> None:
        self.cluster.fairway("allow", "mount", str(folder))

    def has_settled(self, project: Path) -> bool:
        tasks = [each for each in self.cluster.tasks(project.name) if each["app"] == project.name]
        versions = {(each["service"], each["generation"]) for each in tasks}
        return all(each["status"].get("ready") for each in tasks) and len(versions) == len(dict(versions))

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
