"""Drains that a disruption budget holds back."""

from __future__ import annotations

import json
from collections.abc import Callable

import pytest

from connection.failure import EXIT_TIMED_OUT
from tests.simulated.world.cluster import Cluster

DB = """
name: shop
services:
  db:
    image: static-web:1
    init: true
    volumes: ["data:/data"]
    deploy: {replicas: 3}
    x-fairway:
      stateful: {order: unordered}
      disruption_budget: {max_unavailable: 1}
volumes: {data: {}}
"""


@pytest.mark.parametrize("first", ["drain", "power cut"])
def test_drain_waits_while_the_budget_is_used_up(make_cluster: Callable[..., Cluster], first: str) -> None:
    cluster = make_cluster(hosts=1, workers=2)
    cluster.load_image()
    cluster.deploy(DB)
    if first == "drain":
        cluster.fairway("node", "drain", "host-2", "--detach")
    else:
        cluster["host-2"].cut_power()
    cluster.sleep(5)

    held = cluster.fairway("node", "drain", "host-3", "--timeout", "10s", ok=False)
    assert held.returncode == EXIT_TIMED_OUT
    assert "the disruption budget of shop/db is max_unavailable 1, 2 of 3 tasks are ready" in held.stdout
    assert len(cluster["host-3"].containerd.running()) == 1

    cluster.make_whole()
    cluster.fairway("node", "activate", "host-2")
    cluster.wait(lambda: not cluster["host-3"].containerd.running(), "the drain goes on", 10)
    assert len(cluster["host-2"].containerd.running()) == 1
    cluster.fairway("node", "activate", "host-3")


def blue_green(version: int, script: str = "exec httpd -f -p 8000", **placement: object) -> str:
    web = {
        "image": "static-web:1",
        "init": True,
        "expose": ["8000"],
        "environment": {"VERSION": str(version)},
        "command": ["sh", "-c", script],
        "deploy": {"replicas": 2, "placement": placement},
        "x-fairway": {"rollout": {"strategy": "blue-green", "keep": "10m"}, "disruption_budget": {"min_available": 2}},
    }
    return json.dumps({"name": "shop", "services": {"web": web}})


def test_old_side_of_a_blue_green_update_does_not_count_as_available(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster(hosts=1, workers=2)
    cluster.load_image()
    cluster.deploy(blue_green(1, constraints=["node.hostname == host-1"]))
    cluster.deploy(blue_green(2, constraints=["node.hostname != host-1"], max_replicas_per_node=1))

    held = cluster.fairway("node", "drain", "host-3", "--timeout", "5s", ok=False)
    assert held.returncode == EXIT_TIMED_OUT
    assert "the disruption budget of shop/web is min_available 2, 2 of 2 tasks are ready" in held.stdout
    assert len(cluster["host-1"].kernel.backends[cluster.service("shop/web").meta.id]) == 2
    cluster.fairway("node", "activate", "host-3")


def test_stopping_a_side_that_never_got_traffic_breaks_no_budget(make_cluster: Callable[..., Cluster]) -> None:
    """The next deploy stops that side, also on a draining host and while the other side is not ready."""
    cluster = make_cluster(hosts=1)
    cluster.load_image()
    cluster.deploy(blue_green(1, "sleep 1000"), "--detach")
    cluster.sleep(2)
    cluster.deploy(blue_green(2), "--detach")
    cluster.wait_serving("shop/web", 2)
    cluster.fairway("node", "drain", "host-1", "--detach")
    assert not cluster.service("shop/web").traffic.switched
    waiting = json.loads(blue_green(3))  # for a job, so that no task of it takes the place of the stopped ones
    services = waiting["services"]
    services["migrate"] = {"image": "static-web:1", "command": ["true"], "deploy": {"mode": "replicated-job"}}
    services["web"]["depends_on"] = {"migrate": {"condition": "service_completed_successfully"}}
    cluster.deploy(json.dumps(waiting), "--detach")
    cluster.wait_serving("shop/web", 0)
    cluster.fairway("node", "activate", "host-1")
    cluster.wait_serving("shop/web", 2)
