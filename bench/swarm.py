"""Runs a single-node Docker Swarm from Debian's docker.io in its own namespaces, without installing it.

Swarm gets fair conditions: images are local and no registry is queried (--no-resolve-image, and
DOCKER_SERVICE_PREFER_OFFLINE_IMAGE), tasks have no published ports, and tasks are counted through its API.
"""

from __future__ import annotations

import json
import urllib.parse
from collections import Counter
from collections.abc import Sequence

from bench.dockerd import Dockerd
from bench.fairway_side import IMAGE
from lab.oci_archive import RootFilesystem


class Swarm(Dockerd):
    """Runs a dockerd with a swarm of one node, until the `with` block ends."""

    def __init__(self, root: RootFilesystem) -> None:
        super().__init__()
        self._root = root

    def _start(self) -> None:
        super()._start()
        self.connect(None, ("10.98.0.1/24", ""))
        self.docker("swarm", "init", "--advertise-addr", "10.98.0.1")
        self.import_image(self._root)

    def create(self, name: str, count: int, command: list[str], extra_options: Sequence[str] = ()) -> None:
        """Runs `docker service create` with `extra_options`, and returns as soon as the service exists."""
        options = ["--detach", "--no-resolve-image", "--stop-grace-period", "0s", "--replicas", str(count)]
        self.docker("service", "create", "--name", name, *options, *extra_options, IMAGE, *command)

    def roll(self, name: str, count: int, command: list[str], round: str, parallelism: int, order: str) -> None:
        """Creates or updates the service, so that its tasks have `round` (a version tag) in their environment."""
        update_options = [
            "--detach",
            "--no-resolve-image",
            "--update-parallelism",
            str(parallelism),
            "--update-order",
            order,
        ]
        if self.get(f"/services?filters={urllib.parse.quote(json.dumps({'name': {name: True}}))}"):
            self.docker("service", "update", *update_options, "--env-add", f"ROUND={round}", name)
            return
        options = [*update_options, "--stop-grace-period", "0s", "--replicas", str(count), "--env", f"ROUND={round}"]
        self.docker("service", "create", "--name", name, *options, IMAGE, *command)

    def rounds_running(self, name: str) -> dict[str, int]:
        """Counts the service's running tasks by round, as the manager reports them."""
        tasks = self.get(f"/tasks?filters={urllib.parse.quote(json.dumps({'service': {name: True}}))}")
        running = [task["Spec"]["ContainerSpec"]["Env"] for task in tasks if task["Status"]["State"] == "running"]
        return dict(Counter(environment[0].removeprefix("ROUND=") for environment in running))

    def running_count(self, name: str) -> int:
        """Counts the service's tasks that the manager reports as running."""
        filters = urllib.parse.quote(json.dumps({"service": {name: True}, "desired-state": {"running": True}}))
        return sum(task["Status"]["State"] == "running" for task in self.get(f"/tasks?filters={filters}"))

    def remove(self, name: str) -> None:
        """Removes the service and waits until its containers are gone."""
        self.docker("service", "rm", name)
        self.wait_removed(name)
