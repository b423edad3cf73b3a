"""What takes a minute: tasks leave a host whose disk fails, and the schedules of jobs have their moment."""

from __future__ import annotations

import contextlib
import os
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from daemon.host.conditions import FAILING
from daemon.orchestration.balancing.relief import AT_ONCE_MAX, LEAVE_AFTER_MS
from tests.system.cluster import WAIT_SECONDS_MAX, Cluster

pytestmark = pytest.mark.lab

HOST = "host-2"
VOLUMES = "/var/lib/fairway/volumes"
DISK_BYTES, LEFT_BYTES = 16 << 20, 64 << 10
REPLICAS = 9  # three a host: one more than may leave at once
SERVICES = """
x-base: &base {image: static-web:1, init: true, stop_grace_period: 1s}
services:
  web: {<<: *base, expose: ["8000"], deploy: {replicas: 9}}
  more: {<<: *base, deploy: {replicas: 0}}
"""
JOBS = """
x-job: &job
  image: static-web:1
  command: ["sleep", "100000"]
  init: true
  stop_grace_period: 1s
  deploy: {mode: replicated-job}
services:
  forbid: {<<: *job, x-fairway: {schedule: {cron: "* * * * *", overlap: forbid}}}
  allow: {<<: *job, x-fairway: {schedule: {cron: "* * * * *", overlap: allow}}}
  replace: {<<: *job, x-fairway: {schedule: {cron: "* * * * *", overlap: replace}}}
"""


@contextlib.contextmanager
def failing_disk(cluster: Cluster, image: Path) -> Iterator[None]:
    """The folder of volumes of HOST is on a disk of which only the beginning is left: what is written elsewhere on it
    ends with EIO."""
    with image.open("wb") as file:
        file.truncate(DISK_BYTES)
    _run("mkfs.ext4", "-q", "-O", "^has_journal", str(image))  # which would make it read-only, another condition
    device = _run("losetup", "--find", "--show", str(image))
    mount = f"mkdir -p {VOLUMES} && mount -t ext4 -o errors=continue {device} {VOLUMES}"
    try:
        cluster.lab.run_in(HOST, ["sh", "-c", mount])
        try:
            os.truncate(image, LEFT_BYTES)
            _run("losetup", "--set-capacity", device)
            yield
        finally:
            cluster.lab.run_in(HOST, ["umount", "--lazy", VOLUMES])
    finally:
        _run("losetup", "--detach", device)


def _run(*command: str) -> str:
    return subprocess.run(command, check=True, timeout=60, capture_output=True, text=True).stdout.strip()


def conditions(cluster: Cluster) -> dict[str, dict[str, Any]]:
    """Of HOST, by kind."""
    node = cluster.json("node", "show", HOST)["node"]
    return {each["kind"]: each for each in node.get("conditions", ())} if node["state"] == "ready" else {}


def tasks_there(cluster: Cluster, service: str) -> set[str]:
    """Those on HOST."""
    names = cluster.node_names()
    return {task["meta"]["id"] for task in cluster.tasks(service) if names.get(task["node_id"]) == HOST}


def test_a_moment_of_a_schedule_finds_an_earlier_run(cluster: Cluster, deployed: Callable[[str], str]) -> None:
    app = deployed(JOBS)
    names = ("forbid", "allow", "replace")

    def service(name: str) -> dict[str, Any]:
        found: dict[str, Any] = cluster.json("show", f"{app}/{name}")["service"]
        return found

    def going(shown: dict[str, Any]) -> list[int]:
        return [int(run["number"]) for run in shown["runs"] if run["outcome"] == "none"]

    def wait_running(name: str) -> None:
        def running() -> list[int]:
            tasks = cluster.tasks(f"{app}/{name}")
            return sorted(int(task["run"]) for task in tasks if task["status"]["state"] == "running")

        cluster.wait(lambda: running() == going(service(name)) != [], f"{name}: these runs have a task, and no others")

    for name in names:
        cluster.fairway("trigger", f"{app}/{name}", "--detach", ok=False)  # a moment may have started a run already
        wait_running(name)
    before, after = {name: service(name) for name in names}, {}

    def moments_have_come() -> bool:
        for name in set(names) - set(after):
            if int((shown := service(name))["next_run_unix_ms"]) > int(before[name]["next_run_unix_ms"]):
                after[name] = going(shown)
        return len(after) == len(names)

    cluster.wait(moments_have_come, "a moment has come", 60 + WAIT_SECONDS_MAX)
    assert after["forbid"] == going(before["forbid"])
    assert after["allow"][:-1] == going(before["allow"])
    assert after["replace"] == [going(before["replace"])[0] + 1]
    for name in names:
        wait_running(name)


@pytest.fixture
def broken_disk(cluster: Cluster, tmp_path: Path) -> Iterator[Callable[[], None]]:
    """Makes the disk of HOST fail until the end of the test."""
    with contextlib.ExitStack() as stack:

        def break_it() -> None:
            stack.enter_context(failing_disk(cluster, tmp_path / "disk.img"))
            cluster.restart(HOST)  # the daemon writes a file at its start, and then only twice a minute
            cluster.wait(lambda: FAILING in conditions(cluster), "the host says that its disk fails")

        yield break_it
    cluster.restart(HOST)
    cluster.wait(lambda: FAILING not in conditions(cluster), "the host is well again")


def test_a_host_whose_disk_fails_gets_nothing_new_and_its_tasks_leave_after_a_minute(
    cluster: Cluster, deployed: Callable[[str], str], broken_disk: Callable[[], None]
) -> None:
    app = deployed(SERVICES)
    web, more = f"{app}/web", f"{app}/more"
    first = {task["meta"]["id"] for task in cluster.tasks(web)}
    there = tasks_there(cluster, web)
    assert len(there) > AT_ONCE_MAX
    broken_disk()
    failing = conditions(cluster)[FAILING]
    assert VOLUMES in failing["message"]
    cluster.fairway("scale", f"{more}=3")
    cluster.wait(lambda: cluster.ready(more, 3, "host-1"), "three more tasks are ready")
    assert not tasks_there(cluster, more)

    def left() -> bool:
        assert len(cluster.serving(web)) >= REPLICAS
        tasks = cluster.tasks(web)
        begun = [task for task in tasks if not task["status"]["ready"]]
        assert len(begun) <= AT_ONCE_MAX
        return len(tasks) == REPLICAS and not begun and not tasks_there(cluster, web)

    cluster.wait(left, "no task is left there", LEAVE_AFTER_MS / 1000 + WAIT_SECONDS_MAX)
    moved = [int(task["meta"]["created_unix_ms"]) for task in cluster.tasks(web) if task["meta"]["id"] not in first]
    assert len(moved) == len(there)
    assert min(moved) >= int(failing["since_unix_ms"]) + LEAVE_AFTER_MS, "none left before the minute was over"
    assert FAILING in conditions(cluster)
    assert not tasks_there(cluster, more)
