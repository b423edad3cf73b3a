"""Starts and stops a task with one volume through the API.

A "side" is a system under test, and a "lab" is a test cluster on this machine.
"""

from __future__ import annotations

import json
import time
from collections.abc import Mapping

from bench.fairway_side import IMAGE, FairwaySide
from bench.programs import wait

WAIT_SECONDS_MAX = 60.0
POLL_SECONDS = 0.1  # each poll costs the daemon CPU time, which is being measured
PATH = "/data"

Definition = Mapping[str, object]  # a volume's definition in a Compose file


def image(file_system: str, size: str, **options: object) -> Definition:
    """Returns the definition of a volume that is backed by a disk image file."""
    return {"driver": "image", "x-fairway": {"filesystem": file_system, "size": size, **options}}


class VolumeTask:
    """Deploys an app without tasks, so that its volume is placed and created at the first start."""

    def __init__(self, side: FairwaySide, app: str, volume: Definition | None) -> None:
        self._side = side
        self._app = app
        path = "/dev/data" if volume and volume.get("driver") == "block" else PATH
        service = {
            "image": IMAGE,
            "command": ["sleep", "86400"],
            "stop_grace_period": "0s",
            "volumes": [] if volume is None else [f"data:{path}"],
            "deploy": {"replicas": 0},
        }
        volumes = {} if volume is None else {"data": volume}
        side.deploy(app, json.dumps({"name": app, "services": {"tasks": service}, "volumes": volumes}))

    def start(self) -> float:
        """Starts the task, and returns the milliseconds from the request until the container ran."""
        requested_ms = time.time() * 1000
        self._side.scale(self._app, 1)
        wait(lambda: self._side.running_count(self._app) == 1, f"{self._app} runs", WAIT_SECONDS_MAX, POLL_SECONDS)
        return max(task.status.started_unix_ms for task in self._side.tasks(self._app)) - requested_ms

    def stop(self) -> None:
        self._side.scale(self._app, 0)
        wait(lambda: not self._side.tasks(self._app), f"{self._app} has stopped", WAIT_SECONDS_MAX, POLL_SECONDS)

    def run(self, *command: str) -> str:
        return self._side.fairway("exec", f"{self._app}/tasks", "--", *command)

    def remove(self) -> None:
        """Removes the app, and waits until the volume's data is deleted, so that this disturbs no later measurement."""
        pool = self._side.lab.paths.host_state("host-1") / "fairway/volumes"
        volumes = json.loads(self._side.fairway("volume", "ls", "-o", "json"))
        ids = [row["meta"]["id"] for row in volumes if row["app"] == self._app]
        self._side.fairway("rm", self._app, "--volumes")

        def is_gone() -> bool:
            return all(row["app"] != self._app for row in json.loads(self._side.fairway("volume", "ls", "-o", "json")))

        wait(is_gone, f"the volume of {self._app} is gone", WAIT_SECONDS_MAX, POLL_SECONDS)
        for entry in self._side.fairway("trash", "ls", "-q", self._app).split():
            self._side.fairway("trash", "rm", entry)

        def is_deleted() -> bool:
            return not any(any(pool.glob(f"*{volume_id}")) for volume_id in ids)

        wait(is_deleted, f"the data of {self._app} are deleted", WAIT_SECONDS_MAX, POLL_SECONDS)
