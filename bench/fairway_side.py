"""Runs Fairway for a benchmark, and controls it with the `fairway` command and the gRPC API.

A "lab" is a test cluster on this machine.
"""

from __future__ import annotations

import os
import secrets
import tempfile
import time
from collections import Counter
from pathlib import Path
from types import TracebackType
from typing import Any

import grpc

from bench.process_cost import shims_beside
from bench.programs import ROOT, output_of, wait
from bench.size import sized  # sized(a, b) is a in a real run, and b in a smoke test
from lab import cgroups
from lab.cluster import Lab
from lab.host import program_folder
from lab.images import ARCHITECTURE
from lab.layout import LabError
from lab.oci_archive import ImageSettings, RootFilesystem, archive
from proto import control_pb2, control_pb2_grpc, objects_pb2

REMOVAL_SECONDS_MAX = 120.0
POLL_SECONDS = 0.05
IMAGE = "bench:1"


def make_lab(host_count: int, **options: Any) -> Lab:
    """Starts a lab. In a smoke test, it gets the same CPU weight as the labs of tests that run in parallel."""
    name = f"bench-{secrets.token_hex(3)}"
    cgroups.set_cpu_weight(name, sized(1, cgroups.CPU_WEIGHT_PER_HOST * host_count))
    return Lab.make(name, host_count, **options)


class FairwaySide:
    """Runs a cluster with the image loaded, on one host by default. Leaving the `with` block removes it."""

    def __init__(self, root: RootFilesystem, host_count: int = 1) -> None:
        self._root = root
        self._host_count = host_count
        self._folder = tempfile.TemporaryDirectory(prefix="fairway-bench-")
        self._lab: Lab | None = None

    def __enter__(self) -> FairwaySide:
        try:
            self._lab = make_lab(self._host_count, build=ROOT, host_cpu_millis=64_000)
            image = Path(self._folder.name) / "image.tar"
            image.write_bytes(archive(ImageSettings(IMAGE, ("sh",), architecture=ARCHITECTURE), self._root))
            self.fairway("image", "load", str(image))
            self._channel = grpc.insecure_channel(f"unix:{self._lab.socket('host-1')}")
            self._control = control_pb2_grpc.ControlStub(self._channel)
        except BaseException:
            self._stop()
            raise
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._channel.close()
        self._stop()

    def _stop(self) -> None:
        self._folder.cleanup()
        if self._lab is not None:
            self._lab.down()

    def fairway(self, *arguments: str) -> str:
        """Runs the command line against the host. Raises LabError with its output if it fails."""
        assert self._lab is not None
        return output_of(
            [str(program_folder() / "fairway"), *arguments],
            f"`fairway {' '.join(arguments)}`",
            {**os.environ, "FAIRWAY_SOCKET": str(self._lab.socket("host-1"))},
        )

    @property
    def lab(self) -> Lab:
        assert self._lab is not None
        return self._lab

    def deploy(self, name: str, text: str) -> None:
        """Deploys a Compose file with this text and waits until its tasks run."""
        file = Path(self._folder.name) / f"{name}.yaml"
        file.write_text(text)
        self.fairway("deploy", str(file))

    def create(self, name: str, count: int, command: list[str], runtime: str = "") -> None:
        """Deploys an app of one service with `--detach`, which returns as soon as it is accepted."""
        file = Path(self._folder.name) / f"{name}.yaml"
        arguments = ", ".join(f'"{argument}"' for argument in command)
        file.write_text(
            f"name: {name}\nservices:\n  tasks:\n    image: {IMAGE}\n    command: [{arguments}]\n"
            f"    stop_grace_period: 0s\n    deploy:\n      replicas: {count}\n"
            + (f"    runtime: {runtime}\n" if runtime else "")
        )
        self.fairway("deploy", str(file), "--detach")

    def roll(self, name: str, count: int, command: list[str], round: str, parallelism: int, order: str) -> None:
        """Deploys like `create`, with the given update settings. A new `round` (a version tag) causes a rollout."""
        file = Path(self._folder.name) / f"{name}.yaml"
        arguments = ", ".join(f'"{argument}"' for argument in command)
        file.write_text(
            f"name: {name}\nservices:\n  tasks:\n    image: {IMAGE}\n    command: [{arguments}]\n"
            f"    stop_grace_period: 0s\n    environment: {{ROUND: {round}}}\n    deploy:\n      replicas: {count}\n"
            f"      update_config: {{parallelism: {parallelism}, order: {order}}}\n"
        )
        self.fairway("deploy", str(file), "--detach")

    def rounds_running(self, name: str) -> dict[str, int]:
        """Counts the app's running tasks by the `round` that `roll` deployed them with."""
        running = (task for task in self.tasks(name) if task.status.state == objects_pb2.TASK_STATE_RUNNING)
        return dict(Counter(task.spec.container.environment["ROUND"] for task in running))

    def running_count(self, name: str) -> int:
        """Counts the app's tasks that the cluster reports as running."""
        return sum(task.status.state == objects_pb2.TASK_STATE_RUNNING for task in self.tasks(name))

    def tasks(self, name: str) -> list[objects_pb2.Task]:
        """Returns the app's tasks, or an empty list if there is no such app."""
        try:
            request = control_pb2.ListTasksRequest(app=name)
            return list(self._control.ListTasks(request, timeout=10).tasks)
        except grpc.RpcError as error:
            if getattr(error, "code", lambda: None)() == grpc.StatusCode.NOT_FOUND:
                return []
            raise LabError(f"the tasks of {name} could not be listed: {error}") from error

    def nodes(self) -> list[objects_pb2.Node]:
        """Returns the cluster's hosts."""
        return [view.node for view in self._control.ListNodes(control_pb2.ListNodesRequest(), timeout=10).nodes]

    def remove(self, name: str) -> None:
        """Removes the app and waits until its tasks are gone."""
        self.fairway("rm", name)
        deadline = time.monotonic() + REMOVAL_SECONDS_MAX
        while self.tasks(name):
            if time.monotonic() > deadline:
                raise LabError(f"{name} was not removed within {REMOVAL_SECONDS_MAX:.0f} s")
            time.sleep(POLL_SECONDS)

    def scale(self, name: str, count: int) -> None:
        """Scales an app that `create` deployed. It uses the API, and does not wait for the tasks."""
        self._control.ScaleService(control_pb2.ScaleServiceRequest(service=f"{name}/tasks", replicas=count), timeout=10)

    def ready_count(self, name: str) -> int:
        """Counts the app's tasks that the cluster reports as ready."""
        request = control_pb2.ListServicesRequest(app=name)
        return sum(view.ready for view in self._control.ListServices(request, timeout=10).services)

    def allow_starts(self, at_once: int) -> None:
        """Sets how many containers the host starts in parallel, and restarts fairwayd."""
        assert self._lab is not None
        file = self._lab.paths.host_state("host-1") / "etc/fairwayd.toml"
        setting = "parallel_starts_max = "
        lines = [line for line in file.read_text().splitlines() if not line.startswith(setting)]
        lines.insert(lines.index("[containerd]") + 1, f"{setting}{at_once}")
        file.write_text("\n".join(lines) + "\n")
        self.restart_daemons()

    def restart_daemons(self) -> None:
        """Restarts fairwayd on all hosts, so that it reads its settings again."""
        old_pids = {host: self.lab.restart_daemon(host) for host in self.lab.hosts()}

        def have_restarted() -> bool:
            restarted = all(self.lab.process_ids(host).get("fairwayd", pid) != pid for host, pid in old_pids.items())
            return restarted and self.all_ready()

        wait(have_restarted, "fairwayd is back", REMOVAL_SECONDS_MAX, POLL_SECONDS)

    def all_ready(self) -> bool:
        try:
            return all(node.state == objects_pb2.NODE_STATE_READY for node in self.nodes())
        except grpc.RpcError:
            return False

    def daemon_pids(self) -> dict[str, list[int]]:
        """Returns this machine's process ids for "fairwayd", "containerd" and "shims"."""
        assert self._lab is not None
        daemons = self._lab.process_ids("host-1")
        return {**{name: [pid] for name, pid in daemons.items()}, "shims": shims_beside(daemons["containerd"])}
