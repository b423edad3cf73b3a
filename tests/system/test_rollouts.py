"""A rolling update under load on real hosts. Other strategies and failures are in tests/simulated."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.system.cluster import Cluster, steady_load

pytestmark = pytest.mark.lab

RATE_PER_SECOND = 100
WEB = """
services:
  web:
    image: static-web:1
    init: true
    expose: ["8000"]
    stop_grace_period: 2s
    environment: {VERSION: "%d"}
    deploy: {replicas: 4, update_config: {parallelism: 2, failure_action: rollback}}
"""


def test_rolling_update_fails_no_request(cluster: Cluster, deployed: Callable[[str], str]) -> None:
    app = deployed(WEB % 1)
    web = f"{app}/web"
    with steady_load(cluster, f"http://{cluster.vip(web)}:8000/", rate=RATE_PER_SECOND) as finish:
        cluster.deploy(f"name: {app}\n{WEB % 2}")
        result = finish()
    assert result["failed"] == 0, f"{result['failed']} of {result['sent']} failed: {result['reasons']}"
    assert result["ok"] >= RATE_PER_SECOND
    serving = cluster.serving(web)
    tasks = [task for task in cluster.tasks(web) if task["address"] in serving]
    assert [task["spec"]["container"]["environment"]["VERSION"] for task in tasks] == ["2"] * 4
