"""What clients see of a service through scaling, updates, dying daemons and damaged rules."""

from __future__ import annotations

import pytest

from tests.simulated.world.cluster import Cluster
from tests.simulated.world.kernel.traffic import Load

REPLICAS = 4
WEB = "site/web"
APP = """
name: site
services:
  web:
    image: static-web:1
    init: true
    expose: ["8000"]
    environment: {{ROUND: "{round}"}}
    deploy: {{replicas: {replicas}}}
"""


@pytest.fixture
def load(cluster: Cluster) -> Load:
    cluster.load_image()
    cluster.deploy(APP.format(round=1, replicas=REPLICAS))
    return Load(cluster, WEB)


def running(cluster: Cluster) -> set[str]:
    return {container.id for host in cluster.hosts for container in host.containerd.running()}


def test_scaling_down_and_up_fails_no_request(cluster: Cluster, load: Load) -> None:
    cluster.hosts[2].kernel.apply_delay_s = 2.0  # longer than a task lingers
    cluster.fairway("scale", f"{WEB}=1")
    cluster.wait(lambda: len(running(cluster)) == 1, "the other tasks have stopped")
    cluster.fairway("scale", f"{WEB}={REPLICAS}")
    cluster.wait(lambda: len(load.answered_by) == 2 * REPLICAS - 1, "the new tasks answer")
    assert load.failures == []
