"""Drains that a disruption budget holds back."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from cli.failure import EXIT_TIMED_OUT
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
