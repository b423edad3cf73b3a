"""What an operator does day by day: follow logs, place tasks, restart daemons, remove apps."""

from __future__ import annotations

import json

import pytest

from connection.failure import EXIT_INTERRUPTED
from proto import objects_pb2 as objects
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.containerd.images import IMAGE

WEB = f"""
name: shop
services:
  web:
    image: {IMAGE}
    init: true
    expose: ["8000"]
"""
BOX = f"""
name: shop
services:
  box:
    image: {IMAGE}
    command: ["sh", "-c", "echo up in $$ROUND; exec sleep 100000"]
    environment: {{ROUND: "%s"}}
    init: true
"""


@pytest.fixture
def cluster(cluster: Cluster) -> Cluster:
    cluster.load_image()
    return cluster


def ids(cluster: Cluster) -> set[str]:
    return {task.meta.id for task in cluster.serving("shop/web")}


def test_logs_and_events_are_followed_across_a_replacement(cluster: Cluster) -> None:
    cluster.deploy(BOX % "one")
    logs, events = cluster.start("logs", "-f", "shop/box"), cluster.start("events", "-f", "--app", "shop")
    cluster.sleep(1)
    assert "up in one" in logs.stdout
    before = events.stdout
    cluster.deploy(BOX % "two")
    assert (logs.stdout.count("up in one"), logs.stdout.count("up in two")) == (1, 1)
    assert any("running" in line and "box.1" in line for line in events.stdout.removeprefix(before).splitlines())
    assert "box" in cluster.fairway("events", "--app", "shop").stdout
    assert "up in two" in cluster.fairway("logs", "--tail", "1", "shop/box").stdout.splitlines()[-1]
    logs.interrupt()
    assert logs.result().returncode == EXIT_INTERRUPTED


def test_labels_cordons_and_constraints_place_tasks(cluster: Cluster) -> None:
    cluster.fairway("node", "label", "host-2", "disk=ssd")
    cluster.deploy(WEB + "    deploy: {replicas: 2, placement: {constraints: ['node.labels.disk == ssd']}}")
    assert [cluster.host_of(task).name for task in cluster.serving("shop/web")] == ["host-2"] * 2
    cluster.fairway("node", "cordon", "host-2")
    cluster.fairway("scale", "shop/web=3")
    cluster.sleep(2)
    assert "cordoned" in cluster.fairway("why", "shop/web", ok=False).stdout
    assert len(ids(cluster)) == 2
    cluster.fairway("node", "activate", "host-2")
    cluster.wait_stored(lambda: all(task.node_id for task in cluster.tasks("shop/web")), "the third is placed", 1.0)
    cluster.wait_serving("shop/web", 3)


@pytest.mark.parametrize("which", ["leader", "follower"])
def test_deploy_succeeds_though_a_daemon_is_killed_meanwhile(cluster: Cluster, which: str) -> None:
    victim = cluster.wait_leader() if which == "leader" else cluster.followers()[0]
    asked = next(host for host in cluster.hosts if host is not victim)
    cluster.deploy(WEB)
    path = cluster.folder / "second.yaml"
    path.write_text(WEB + "    environment: {A: b}\n    deploy: {replicas: 6}")
    deploy = cluster.start("deploy", str(path), "--timeout", "60s", host=asked)
    cluster.wait(lambda: len(victim.containerd.containers) > 1, "the victim creates new tasks")
    victim.kill_daemon()
    cluster.sleep(1.5)
    assert not deploy.done
    victim.start_daemon()
    assert deploy.result().returncode == 0, deploy.result().stderr
    assert [task.spec.container.environment["A"] for task in cluster.serving("shop/web")] == ["b"] * 6
    assert {each.id for host in cluster.hosts for each in host.containerd.running()} == ids(cluster)


def test_app_can_be_deployed_again_while_it_is_removed(cluster: Cluster) -> None:
    text = WEB + "    deploy: {replicas: 3}"
    cluster.deploy(text)
    before = ids(cluster)
    cluster.fairway("rm", "shop")
    assert all(cluster.store.get(objects.Task, each) is not None for each in before)
    cluster.deploy(text)
    assert len(ids(cluster)) == 3 and before.isdisjoint(ids(cluster))


def test_context_reaches_the_cluster_through_another_host_after_a_power_cut(cluster: Cluster) -> None:
    laptop = cluster.new_host()
    founded = cluster._founded
    pem = {
        "certificate": founded.operator_certificate_pem,
        "key": founded.operator_private_key_pem,
        "ca": founded.ca_certificate_pem,
    }
    context = {
        "name": "work",
        "cluster_id": founded.cluster_id,
        "addresses": [cluster["host-1"].address, cluster["host-2"].address],
        "pem": {kind: content.decode() for kind, content in pem.items()},
    }
    cluster.fairway("context", "import", "-", stdin=json.dumps(context), host=laptop)
    assert "host-3" in cluster.fairway("--context", "work", "node", "ls", host=laptop).stdout
    cluster["host-1"].cut_power()
    cluster.sleep(5)
    assert "down" in cluster.fairway("--context", "work", "node", "ls", host=laptop).stdout


def test_a_signal_for_too_many_tasks_is_refused(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("daemon.server.api.control.task_access.TASKS_SIGNALLED_MAX", 1)
    cluster.deploy(WEB + "    deploy: {replicas: 2}\n")
    assert "at most 1;" in cluster.fairway("signal", "web", "--signal", "CONT", ok=False).stderr


def test_an_empty_name_does_not_mean_the_only_service(cluster: Cluster) -> None:
    cluster.deploy(WEB)
    assert "is empty" in cluster.fairway("restart", "", ok=False).stderr
