"""Each kind of experiment takes effect on a real task, and on no other, and leaves nothing behind."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator

import pytest

from tests.system.background import start
from tests.system.cluster import Cluster

pytestmark = pytest.mark.lab

SERVICES = """
services:
  web:
    image: static-web:1
    init: true
    tmpfs: ["/scratch:size=1m"]
    deploy: {replicas: 2, resources: {limits: {cpus: "0.5"}}, restart_policy: {delay: 100ms}}
"""
# Scripts for a task's host, which succeed while the task has the fault.
SYMPTOMS = {
    ("partition",): "! timeout 0.5 bash -c 'exec 3<>/dev/tcp/{address}/8000'",
    ("disk", "--path", "/scratch"): "test $(stat -f -c %a /proc/{pid}/root/scratch) = 0",
    ("cpu",): "for p in $(pgrep -f 'fairway-chao[s]'); do cat /proc/$p/cgroup; done | grep -q {id}",
}


def test_faults_come_and_go(cluster: Cluster, deployed: Callable[[str], str]) -> None:
    web = f"{deployed(SERVICES)}/web"
    tasks, hosts = cluster.tasks(web), cluster.node_names()

    def wait_for(symptom: str, names: list[str]) -> None:
        def suffering() -> Iterator[str]:
            for task in tasks:
                script = symptom.format(address=task["address"], pid=task["status"]["pid"], id=task["meta"]["id"])
                if cluster.lab.run_in(hosts[task["node_id"]], ["sh", "-c", script], check=False).returncode == 0:
                    yield task["meta"]["name"]

        cluster.wait(lambda: list(suffering()) == names, f"just {names} show: {symptom}")

    for fault, symptom in SYMPTOMS.items():
        with start(cluster, "chaos", *fault, web, "--for", "5m") as command, contextlib.ExitStack() as stack:
            stack.callback(command.kill)
            hit = command.stdout.readline().decode()
            assert hit, command.stderr.read()
            wait_for(symptom, [hit.split()[1]])
            assert "another experiment" in cluster.refused("chaos", "kill", web)
        wait_for(symptom, [])

    assert "others use too" in cluster.refused("chaos", "disk", web, "--path", "/www")
    report = cluster.json("chaos", "kill", web, "--for", "1s")
    assert (report["outcome"], report["ready_min"], report["ready"]) == ("passed", 1, 2)
    passes_once = f"mkdir {cluster.folder}/chaos-checked"
    assert cluster.json("chaos", "partition", web, "--check", passes_once, codes=(6,))["outcome"] == "aborted"
