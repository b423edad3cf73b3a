"""Real hosts that pause, or that a task starves. trial_pauses.py has more pauses, and times them."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from lab import cgroups
from tests.system.cluster import APP, Cluster, run_in_task
from tests.system.conftest import make_lab
from tests.system.pauses import running_shop

pytestmark = [pytest.mark.lab, pytest.mark.release(seconds=90)]

PAUSE_S = 10
HOST_CPU_MILLIS, HOST_MEMORY_BYTES = 500, 768 << 20
BURNED_CPU_S = 8  # at that limit, it takes longer than `timing.host_restart_ms`
# It waits for the test before each step. Even without the lab's limits it would take only four threads and 1 GiB.
GREEDY = """
until [ -e /tmp/cpu ]; do sleep 0.2; done
for each in 1 2 3 4; do while :; do :; done & done
until [ -e /tmp/memory ]; do sleep 0.2; done
exec dd if=/dev/zero of=/dev/null bs=1024M count=1
"""
FINISHES_A_JOB = "trap 'sleep 1; wget -O- http://web:8000/; exit' TERM; sleep 7d & wait"


def test_a_pause_of_the_host_with_redis_loses_nothing_and_leaves_no_client_deaf(tmp_path: Path) -> None:
    with running_shop(tmp_path, web_start_s=PAUSE_S) as shop:
        before = shop.running("redis")
        (host,) = before.values()
        shop.pause(host, PAUSE_S)
        shop.wait_working()
        shop.cluster.wait(lambda: shop.running("redis") == before, "the same Redis is ready")


def test_a_task_that_was_replaced_during_a_pause_finishes_its_work(tmp_path: Path) -> None:
    with make_lab(3, timing="") as lab:
        cluster = Cluster(lab, tmp_path)
        cluster.load_image("static-web")
        web = {"image": "static-web:1", "deploy": {"placement": {"constraints": ["node.hostname == host-1"]}}}
        worker = {"image": "static-web:1", "command": ["sh", "-c", FINISHES_A_JOB]}
        worker["deploy"] = {"placement": {"constraints": ["node.hostname != host-1"]}}
        cluster.deploy(json.dumps({"name": "shop", "services": {"web": web, "worker": worker}}))
        (task,) = cluster.tasks("shop/worker")
        host = cluster.node_names()[task["node_id"]]
        lab.pause(host)
        try:
            cluster.wait(lambda: cluster.serving("shop/worker") - {task["address"]}, "the worker is replaced")
        finally:
            lab.resume(host)
        cluster.wait(lambda: "hello" in cluster.fairway("logs", "shop/worker").stdout, "its last request is answered")


def test_a_host_outlasts_a_task_that_takes_all_its_cpu_and_memory(tmp_path: Path) -> None:
    with make_lab(3, timing="") as lab:
        cluster = Cluster(lab, tmp_path)
        cluster.load_image("static-web")
        cluster.deploy(APP.format(replicas=3))
        host = cluster.leader()
        service = {"image": "static-web:1", "command": ["sh", "-c", GREEDY], "restart": "no", "tmpfs": ["/tmp"]}
        service["deploy"] = {"placement": {"constraints": [f"node.hostname == {host}"]}}
        cluster.deploy(json.dumps({"name": "greedy", "services": {"hog": service}}))
        (task,) = cluster.tasks("greedy/hog")
        group = cgroups.cgroup_parent(lab.name, host)
        assert cgroups.cpu_seconds(f"{group}/{task['meta']['id']}"), "the limits would not cover the task"
        lab.throttle(host, HOST_CPU_MILLIS)
        cgroups.limit_memory(group, HOST_MEMORY_BYTES)

        def bystanders() -> tuple[set[str], dict[str, int]]:
            return {each["meta"]["id"] for each in cluster.json("ps", "site/web", "-a")}, lab.process_ids(host)

        before, until_cpu_s = bystanders(), cgroups.cpu_seconds(group) + BURNED_CPU_S
        run_in_task(cluster, "greedy/hog", "touch", "/tmp/cpu")
        cluster.wait(lambda: cgroups.cpu_seconds(group) >= until_cpu_s, "the task has kept its host busy")
        cluster.wait(lambda: busiest_task(cluster) == "greedy/hog.1", "stats names the task")

        cluster.fairway("exec", "greedy/hog", "--", "touch", "/tmp/memory", ok=False)  # it may end with the task
        named = "hog.1 was killed for lack of memory"
        cluster.wait(lambda: named in cluster.fairway("why", "greedy", ok=False).stdout, "why names the task")
        cluster.wait_steady()
        assert bystanders() == before


def busiest_task(cluster: Cluster) -> str:
    return max(cluster.json("stats", "--no-stream"), key=lambda each: each["cpu_percent"] or 0)["name"]
