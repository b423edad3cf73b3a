"""Probes of running tasks, and a number of tasks that follows their load."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.system.cluster import Cluster, run_in_task

pytestmark = pytest.mark.lab

Deploy = Callable[[str], str]
PROBED = """
services:
  web:
    image: static-web:1
    init: true
    stop_grace_period: 1s
    expose: ["8000"]
    command:
      - sh
      - -c
      - mkdir /tmp/w; cd /tmp/w; touch live ready; (sleep 1; touch start) & exec httpd -f -p 8000 -h /tmp/w
    healthcheck: {test: [CMD, "true"], interval: 300ms, start_interval: 300ms}
    deploy: {replicas: 2}
    x-fairway:
      probes:
        start: {http: {port: 8000, path: /start, expect: 200}, interval: 200ms}
        live: {exec: [test, -e, /tmp/w/live], interval: 300ms, failures: 2, timeout: 20s}
        ready: {http: {port: 8000, path: /ready}, interval: 300ms, failures: 2, timeout: 20s}
  plain:
    image: static-web:1
    init: true
    stop_grace_period: 1s
    x-fairway: {probes: {ready: {tcp: {port: 8000}, interval: 300ms}}}
"""


def ids(cluster: Cluster, service: str) -> dict[int, str]:
    """Slot -> task."""
    return {int(task["slot"]): str(task["meta"]["id"]) for task in cluster.tasks(service)}


def test_probes_decide_who_gets_traffic_and_who_is_replaced(cluster: Cluster, deployed: Deploy) -> None:
    app = deployed(PROBED)
    web, names = f"{app}/web", cluster.node_names()
    before = ids(cluster, web)
    first, second = sorted(cluster.tasks(web), key=lambda task: int(task["slot"]))
    assert cluster.serving(web) == {first["address"], second["address"]}
    assert cluster.serving(f"{app}/plain")
    for task in (first, second):  # the start probe held them back
        look = ["stat", "-c", "%.3Y", f"/proc/{task['status']['pid']}/root/tmp/w/start"]
        made_unix_seconds = float(cluster.lab.run_in(names[task["node_id"]], look).stdout)
        assert int(task["status"]["reported_unix_ms"]) / 1000 >= made_unix_seconds

    run_in_task(cluster, f"{web}.1", "rm", "/tmp/w/ready")
    cluster.wait(lambda: cluster.serving(web) == {second["address"]}, "a task that is not ready gets no traffic")
    assert "running (not ready)" in cluster.fairway("ps", web).stdout
    cluster.wait(lambda: "HTTP 404" in cluster.fairway("why", f"{web}.1").stdout, "it is said why")
    cluster.restart(names[first["node_id"]])
    assert cluster.serving(web) == {second["address"]}
    run_in_task(cluster, f"{web}.1", "touch", "/tmp/w/ready")
    cluster.wait(lambda: len(cluster.serving(web)) == 2, "it is ready again")
    assert ids(cluster, web) == before

    run_in_task(cluster, f"{web}.2", "rm", "/tmp/w/live")
    cluster.wait(lambda: ids(cluster, web).get(2) not in (None, before[2]), "a task that is not alive is replaced")
    cluster.wait(lambda: len(cluster.serving(web)) == 2, "its successor is ready")
    assert ids(cluster, web)[1] == before[1]
    assert "its live probe failed 2 times in a row" in cluster.ended_task(web)["status"]["message"]


SCALED = """
x-base: &base {image: static-web:1, stop_grace_period: 0s}
services:
  web: {<<: *base, expose: ["8000"], x-fairway: {autoscale: {max: 2, connections: 2}}}
  caller:
    <<: *base
    command:
      - sh
      - -c
      - mkfifo /tmp/f; exec 3<>/tmp/f;
        for i in 1 2 3 4; do (while :; do nc web 8000 <&3; sleep 0.2; done) & done; wait
    depends_on: {web: {condition: service_healthy}}
  queue:
    <<: *base
    command: ["sh", "-c", "mkdir /tmp/w; echo jobs 10 > /tmp/w/metrics; exec httpd -f -p 8000 -h /tmp/w"]
    x-fairway: {autoscale: {max: 2, metric: {port: 8000, name: jobs, target: 5}}}
  busy:
    <<: *base
    command: ["sh", "-c", "while :; do :; done"]
    deploy: {resources: {limits: {cpus: "0.1"}}}
    x-fairway: {autoscale: {max: 2, cpu: 50%}}
  large:
    <<: *base
    command: ["sh", "-c", "head -c 30000000 /dev/zero | tail -c 29000000 | (sleep 1000; cat)"]
    deploy: {resources: {limits: {memory: 48m}}}
    x-fairway: {autoscale: {max: 2, memory: 40%}}
"""


def test_real_connections_metrics_cpu_and_memory_add_tasks(cluster: Cluster, deployed: Deploy) -> None:
    app = deployed(SCALED)
    for name in ("web", "queue", "busy", "large"):
        cluster.wait(lambda name=name: len(cluster.serving(f"{app}/{name}")) == 2, f"{name} has a second task")
