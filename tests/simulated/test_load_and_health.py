"""Probes, health checks, hooks, the grace period, and autoscaling."""

from __future__ import annotations

import signal
from collections.abc import Callable

import pytest

from proto import objects_pb2 as objects
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.containerd.container import Container

pytestmark = pytest.mark.usefixtures("image")

WEB = "shop/web"
HEAD = 'name: shop\nservices:\n  web:\n    image: static-web:1\n    expose: ["8000"]'


@pytest.fixture
def cluster(make_cluster: Callable[..., Cluster]) -> Cluster:
    return make_cluster(hosts=1, workers=1)


def containers(cluster: Cluster) -> list[Container]:
    return [cluster.container(task) for task in cluster.serving(WEB)]


def test_probes_hold_back_withdraw_and_replace_tasks(cluster: Cluster) -> None:
    cluster.deploy(f"""{HEAD}
    init: true
    command: [sh, -c, "cd /www; touch live ready; (sleep 5; touch start) & exec httpd -f -p 8000 -h /www"]
    deploy: {{replicas: 2}}
    x-fairway:
      probes:
        start: {{http: {{port: 8000, path: /start}}}}
        live: {{exec: [test, -e, /www/live], interval: 1s, failures: 4}}
        ready: {{http: {{port: 8000, path: /ready}}, interval: 1s, failures: 2}}
""")
    for task in cluster.serving(WEB):
        assert 5000 < task.status.reported_unix_ms - task.status.started_unix_ms < 7500
    first, second = containers(cluster)

    first.remove("/www/ready")
    assert 1 < cluster.wait_serving(WEB, 1) < 2.5
    assert "HTTP 404" in cluster.fairway("why", f"{WEB}.1").stdout
    first.host.kill_daemon()
    cluster.make_whole()
    cluster.sleep(3)
    assert containers(cluster) == [second]
    first.write("/www/ready")
    cluster.wait_serving(WEB, 2, seconds_max=1.5)

    second.remove("/www/live")
    assert 3 < cluster.wait_serving(WEB, 1) < 4.5
    cluster.wait_serving(WEB, 2)
    assert first in containers(cluster) and not second.running
    assert "its live probe failed 4 times in a row" in cluster.store.get(objects.Task, second.id).status.message


def test_unhealthy_task_is_replaced_after_its_retries(cluster: Cluster) -> None:
    cluster.deploy(f"""{HEAD}
    init: true
    healthcheck: {{test: "test ! -e /tmp/sick", interval: 2s, retries: 3}}
""")
    (sick,) = containers(cluster)
    sick.write("/tmp/sick")
    assert 4 < cluster.wait_serving(WEB, 0) < 6.5
    cluster.wait_serving(WEB, 1)
    assert not sick.running


def test_init_task_and_hooks_run_in_order_and_sigkill_follows_the_grace_period(cluster: Cluster) -> None:
    cluster.deploy(f"""{HEAD}
    command: [sh, -c, "echo main >> /data/order; exec httpd -f -p 8000"]
    volumes: ["data:/data"]
    stop_grace_period: 7s
    post_start: [{{command: [sh, -c, "sleep 1; echo post_start >> /data/order"]}}]
    pre_stop: [{{command: [sh, -c, "sleep 2; echo pre_stop >> /data/order"]}}]
    x-fairway: {{init_tasks: [{{command: [sh, -c, "sleep 1; echo init >> /data/order"]}}]}}
volumes: {{data: }}
""")
    (container,) = containers(cluster)
    cluster.start("scale", f"{WEB}=0")
    cluster.wait(lambda: container.signals, "it is asked to stop")
    assert container.read("/data/order").split() == [b"init", b"main", b"post_start", b"pre_stop"]
    assert cluster.wait(lambda: not container.running, "it is killed") == pytest.approx(7 - 2, abs=0.1)
    assert container.signals == [signal.SIGTERM, signal.SIGKILL]


def test_task_that_runs_out_of_memory_is_reported_and_replaced(cluster: Cluster) -> None:
    cluster.deploy(HEAD)
    (container,) = containers(cluster)
    container.kill(out_of_memory=True)
    cluster.wait_serving(WEB, 0, seconds_max=0.5)
    assert cluster.store.get(objects.Task, container.id).status.out_of_memory
    cluster.wait_serving(WEB, 1)


def set_load(container: Container, kind: str, targets: float) -> None:
    """`targets`: how many tasks would be at their target with this load."""
    match kind:
        case "cpu":
            container.cpu_millis = round(targets * 500)
        case "memory":
            container.memory_bytes = round(targets * (50 << 20))
        case "connections":
            container.connections = round(targets * 10)
        case "jobs":
            container.write("/www/metrics", f"jobs {targets * 5}\n".encode())


@pytest.mark.parametrize(
    ("kind", "target"),
    [
        ("cpu", "cpu: 50%"),
        ("memory", "memory: 50%"),
        ("connections", "connections: 10"),
        ("jobs", "metric: {port: 8000, name: jobs, target: 5}"),
    ],
    ids=["cpu", "memory", "connections", "metric"],
)
def test_autoscaling_follows_the_load(cluster: Cluster, kind: str, target: str) -> None:
    compose = f"""{HEAD}
    init: true
    command: [sh, -c, "echo jobs 0 > /www/metrics; exec httpd -f -p 8000 -h /www"]
    deploy: {{resources: {{reservations: {{cpus: "1", memory: 100M}}}}}}
    x-fairway: {{autoscale: {{max: 3, {target}, stabilisation: 10s}}}}
"""
    cluster.deploy(compose)
    (loaded,) = containers(cluster)
    set_load(loaded, kind, 3.5)
    cluster.wait_serving(WEB, 3, seconds_max=15)
    assert kind in cluster.fairway("why", WEB).stdout.lower()
    assert "cannot be scaled by hand" in cluster.fairway("scale", f"{WEB}=1", ok=False).stderr
    cluster.deploy(compose)
    assert len(cluster.tasks(WEB)) == 3

    set_load(loaded, kind, 0.1)
    assert cluster.wait_stored(lambda: len(cluster.serving(WEB)) < 3, "tasks are removed", 30) > 9
    cluster.wait_serving(WEB, 1, seconds_max=20)
    assert "1 task of 1 to 3 by load" in cluster.fairway("show", WEB).stdout
    assert "-> 1 replica" in cluster.fairway("events", "--app", "shop").stdout
