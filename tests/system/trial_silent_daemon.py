"""A daemon that is away for longer than `timing.host_restart_ms` while its containers keep running."""

from __future__ import annotations

import os
import signal
from pathlib import Path

import pytest

from lab.cluster import Lab
from tests.system.cluster import Cluster, run_in_task
from tests.system.conftest import unique_name

pytestmark = pytest.mark.lab

APP = """
name: pinned
x-task: &task {image: "static-web:1", init: true, command: [sleep, 1d], stop_grace_period: 1s}
x-there: &there {placement: {constraints: ["node.hostname == %s"]}}
services:
  db: {<<: *task, volumes: ["data:/data"], deploy: {replicas: 3}, x-fairway: {stateful: true}}
  single: {<<: *task, restart: "no", volumes: ["own:/data"], deploy: *there}
  agent: {<<: *task, deploy: {mode: global}}
  web: {<<: *task, command: [httpd, -f, -p, "80", -h, /etc], expose: ["80"], deploy: *there}
volumes: {data: {}, own: {}}
"""


def test_tasks_and_last_endpoints_outlast_a_silent_daemon(tmp_path: Path) -> None:
    with Lab.make(unique_name(), 3) as lab:
        cluster = Cluster(lab, tmp_path)
        cluster.load_image("static-web")
        host = "host-3" if cluster.leader() != "host-3" else "host-2"
        cluster.deploy(APP % host)
        names = cluster.node_names()
        client = next(task for task in cluster.tasks("pinned/agent") if names[task["node_id"]] == "host-1")

        def running() -> set[tuple[str, int]]:
            tasks = cluster.json("ps", "-a")
            return {(task["meta"]["id"], task["status"]["pid"] * task["status"]["ready"]) for task in tasks}

        def fetch() -> str:
            return run_in_task(cluster, client["meta"]["id"], "timeout", "5", "wget", "-qO-", "http://web/hostname")

        cluster.wait_served("pinned/web", 80)
        before = running()
        for end in (signal.SIGCONT, signal.SIGKILL):
            daemon = lab.process_ids(host)["fairwayd"]
            os.kill(daemon, signal.SIGSTOP)
            try:
                cluster.wait(lambda: "is down" in cluster.pending_reasons("pinned/web"), "web has a pending task")
                assert fetch()
            finally:
                os.kill(daemon, end)
            cluster.wait(lambda: running() == before, "the same processes are ready, and there is no other task")
            cluster.wait_steady()
            assert fetch() and running() == before


def test_a_crashed_member_restarts_while_an_earlier_one_is_away(tmp_path: Path) -> None:
    with Lab.make(unique_name(), 3) as lab:
        cluster = Cluster(lab, tmp_path)
        cluster.load_image("static-web")
        cluster.deploy((APP % "host-1").replace("stateful: true", "stateful: {restart: unordered}"))
        names = cluster.node_names()
        first, second, _ = sorted(cluster.tasks("pinned/db"), key=lambda task: task["slot"])
        host = names[second["node_id"]]
        lab.kill(names[first["node_id"]])

        def members() -> dict[int, str]:
            ready = (task for task in cluster.tasks("pinned/db", host) if task["status"]["ready"])
            return {task["slot"]: task["meta"]["id"] for task in ready}

        cluster.wait(lambda: 1 not in members(), "db.1 is lost")
        lab.run_in(host, ["sh", "-c", f"kill -KILL {second['status']['pid']}"])
        cluster.wait(lambda: members()[2] != second["meta"]["id"], "db.2 has restarted")
