"""A pending task is placed as soon as it can be, not at the orchestrator's next periodic pass."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.simulated.world.cluster import Cluster

COMPOSE = """
name: shop
services:
  web: {image: static-web:1, deploy: {replicas: 2, placement: {constraints: [node.labels.bay == a]}}}
"""
MATCH, MISMATCH = "host label host-1 bay=a", "host label host-1 bay=b"


@pytest.mark.parametrize(
    ("before", "remedy"),
    [([MISMATCH], MATCH), ([MATCH, "quota set default --tasks 1"], "quota set default --tasks 2")],
    ids=["label", "quota"],
)
def test_pending_task_is_assigned_at_once(make_cluster: Callable[..., Cluster], before: list[str], remedy: str) -> None:
    cluster = make_cluster(hosts=1)
    cluster.load_image()
    for command in before:
        cluster.fairway(*command.split())
    cluster.deploy(COMPOSE, "--detach")
    cluster.sleep(10)

    def assigned() -> bool:
        return sum(bool(task.node_id) for task in cluster.tasks("shop/web")) == 2

    assert not assigned()
    cluster.fairway(*remedy.split())
    cluster.wait_stored(assigned, "both tasks have a host", seconds_max=0.5)
