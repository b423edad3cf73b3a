"""The promises of the whole: what a client sees while daemons die, hosts are drained and power is cut."""

from __future__ import annotations

from collections import Counter

import pytest

from tests.system.cluster import Cluster, assert_serves, steady_load
from tests.system.conftest import REPLICAS
from tests.system.three_hosts import HOSTS, others

pytestmark = pytest.mark.lab


def containers(cluster: Cluster) -> dict[str, int]:
    """Task id -> process id of every running task."""
    return {task["meta"]["id"]: task["status"]["pid"] for task in cluster.tasks("web")}


def test_killing_any_daemon_fails_no_request_and_restarts_no_container(site: Cluster) -> None:
    before = containers(site)
    with steady_load(site, f"http://{site.vip('web')}:8000/") as finish:
        for host in HOSTS:  # one of them leads
            site.restart(host)
        result = finish()
    assert result["failed"] == 0, result["reasons"]
    assert result["ok"] > 100
    assert containers(site) == before


@pytest.mark.parametrize("which", ["follower", "leader"])
def test_draining_a_host_fails_no_request(site: Cluster, which: str) -> None:
    leader = site.leader()
    host = leader if which == "leader" else others(leader)[0]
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


@pytest.mark.parametrize("which", ["follower", "leader"])
def test_after_a_power_cut_the_lost_tasks_serve_from_other_hosts(site: Cluster, which: str) -> None:
    leader = site.leader()
    host = leader if which == "leader" else others(leader)[0]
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


def test_after_a_power_cut_of_all_hosts_everything_comes_back(site: Cluster) -> None:
    site.fairway("token", "create", "--role", "worker", "--valid", "1h")
    tokens = {token["meta"]["id"] for token in site.json("token", "ls")}
    site.fairway("scale", "web=5")
    lost = containers(site).keys()
    for host in HOSTS:
        site.lab.kill(host)
    for host in HOSTS[:2]:
        site.lab.start(host)
    site.wait(lambda: "not back since" in site.fairway("status").stdout, "the status names the host that is missing")
    site.lab.start(HOSTS[2])
    site.wait(
        lambda: site.ready("web", 5, "host-1") and not lost & containers(site).keys(), "the application runs again"
    )
    assert {token["meta"]["id"] for token in site.json("token", "ls")} == tokens
    spread = Counter(task["node_id"] for task in site.tasks("web") if task["status"]["ready"])
    assert sorted(spread.values()) == [1, 2, 2], "the host that starts first does not get everything"
    site.wait_balanced("web")
    assert_serves(site, f"http://{site.vip('web')}:8000/")
    assert site.ready("web", 5, "host-1")


@pytest.mark.parametrize("which", ["follower", "leader"])
def test_a_minority_refuses_writes_and_comes_back_when_healed(site: Cluster, which: str) -> None:
    leader = site.leader()
    host = leader if which == "leader" else others(leader)[0]
    majority = others(host)[0]
    site.lab.partition([host])
    site.wait(lambda: not site.has_quorum(host), f"{host} knows that it is alone")
    refused = site.fairway("scale", "web=1", host=host, ok=False)
    assert refused.returncode == 3
    assert "majority" in refused.stderr
    site.wait(lambda: site.leader(majority) != host, "the majority has a leader")
    site.fairway("scale", f"web={REPLICAS - 1}", host=majority)
    site.wait(lambda: site.ready("web", REPLICAS - 1, majority), "the majority goes on")
    site.lab.heal()
    site.wait(lambda: len(site.tasks("web", host=host)) == REPLICAS - 1, f"{host} follows again")
    site.wait_steady()
    site.wait(lambda: site.ready("web", REPLICAS - 1, host), "no task runs twice")
