"""What a client sees when a real host is drained or loses power."""

from __future__ import annotations

import pytest

from tests.system.cluster import Cluster, assert_serves, steady_load
from tests.system.conftest import REPLICAS
from tests.system.three_hosts import others

pytestmark = pytest.mark.lab


def test_draining_the_leader_fails_no_request(site: Cluster) -> None:
    host = site.leader()
    try:
        with steady_load(site, f"http://{site.vip('web')}:8000/") as finish:
            site.fairway("node", "drain", host)
            names = site.node_names()
            assert all(names[task["node_id"]] != host for task in site.tasks("web") if task["desired"] == "running")
            result = finish()
    finally:
        site.wait(lambda: bool(site.json("node", "activate", host)), f"{host} takes tasks again")
    assert result["failed"] == 0, result["reasons"]
    assert result["ok"] > 100


def test_after_a_power_cut_of_the_leader_the_lost_tasks_serve_from_other_hosts(site: Cluster) -> None:
    host = site.leader()
    left = others(host)[0]
    url = f"http://{site.vip('web')}:8000/"
    site.lab.client(via=others(host))
    try:
        with steady_load(site, url):
            site.lab.kill(host)
            site.wait(lambda: site.ready("web", REPLICAS, left), "the lost tasks run elsewhere")
            site.wait_balanced("web", left)
        assert_serves(site, url)
        assert site.ready("web", REPLICAS, left)
    finally:
        if not site.lab.is_on(host):
            site.lab.start(host)
        site.lab.client()
