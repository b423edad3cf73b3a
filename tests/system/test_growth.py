"""A real worker joins, is removed, joins again or is promoted. Larger clusters are in tests/simulated/."""

from __future__ import annotations

from pathlib import Path

import pytest

from lab import formation
from tests.system.cluster import Cluster, run_in_task
from tests.system.conftest import make_lab

pytestmark = pytest.mark.lab

SECRET_APP = """
name: hidden
services:
  box:
    image: busybox:1
    command: ["sleep", "100000"]
    init: true
    stop_grace_period: 1s
    secrets: [of-workers]
    deploy: {placement: {constraints: ["node.role == worker"]}}
secrets: {of-workers: {external: true}}
"""

KEPT_APP = """
name: kept
services:
  box:
    image: busybox:1
    command: ["sleep", "100000"]
    init: true
    stop_grace_period: 1s
    volumes: ["data:/data"]
    deploy: {placement: {constraints: ["node.hostname == host-3"]}}
volumes: {data: {}}
"""


def join(cluster: Cluster, worker: str) -> None:
    token = cluster.fairway("token", "create", "--role", "worker", "-q").stdout.strip()
    cluster.fairway("join", cluster.lab.address("host-1"), "--token", token, host=worker)


def test_a_worker_runs_a_task_with_a_secret_and_keeps_neither_after_its_removal(tmp_path: Path) -> None:
    with make_lab(1) as lab:
        cluster, worker = Cluster(lab, tmp_path), lab.add_host()
        formation.wait_for_daemon(lab.socket(worker), worker, lambda: None)
        join(cluster, worker)
        cluster.load_image("busybox")
        cluster.fairway("secret", "create", "of-workers", "-", text_in="known to workers")
        cluster.deploy(SECRET_APP)
        assert run_in_task(cluster, "hidden/box", "cat", "/run/secrets/of-workers") == "known to workers"
        assert lab.run_in(worker, ["ls", "/var/lib/fairway/raft"], check=False).stdout == ""

        cluster.fairway("node", "rm", worker, "--force")
        cluster.wait(lambda: cluster.local_status(worker)["phase"] == "removed", "its daemon has noticed")
        assert lab.run_in(worker, ["ctr", "-n", "fairway", "containers", "ls", "-q"]).stdout == ""
        assert lab.run_in(worker, ["sh", "-c", "ls /run/fairway/secrets/* || true"]).stdout == ""

        join(cluster, worker)
        cluster.wait(lambda: cluster.ready("hidden/box", 1, "host-1"), "it runs the task again")


def test_a_promoted_worker_keeps_its_container_and_can_lead(tmp_path: Path) -> None:
    with make_lab(2) as lab:
        cluster, worker = Cluster(lab, tmp_path), lab.add_host()
        formation.wait_for_daemon(lab.socket(worker), worker, lambda: None)
        join(cluster, worker)
        cluster.load_image("busybox")
        cluster.deploy(KEPT_APP)
        run_in_task(cluster, "kept/box", "sh", "-c", "echo written >/data/note")
        processes = ["ctr", "-n", "fairway", "tasks", "ls"]
        before, nodes = lab.run_in(worker, processes).stdout, cluster.node_names()

        assert cluster.fairway("node", "promote", worker).stdout == "host-3 votes now. The cluster has 3 voters.\n"
        cluster.fairway("raft", "transfer", worker)
        cluster.wait_steady()
        assert cluster.leader() == worker and cluster.node_names() == nodes
        cluster.fairway("secret", "create", "sealed", "-", text_in="by the new leader", host=worker)
        assert run_in_task(cluster, "kept/box", "cat", "/data/note").strip() == "written"
        assert "RUNNING" in before and lab.run_in(worker, processes).stdout == before
