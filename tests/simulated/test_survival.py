"""What clients see while hosts are drained, lose power or are cut off."""

from __future__ import annotations

from collections import Counter

import pytest

from connection.failure import EXIT_UNREACHABLE
from tests.simulated.site import REPLICAS, WEB, deploy_site, running
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.host import Host
from tests.simulated.world.kernel.traffic import Load

RECOVERY_S_MAX = 8.0


@pytest.fixture(params=["follower", "leader"])
def host(request: pytest.FixtureRequest, cluster: Cluster) -> Host:
    deploy_site(cluster)
    return cluster.wait_leader() if request.param == "leader" else cluster.followers()[0]


def token_ids(cluster: Cluster) -> set[str]:
    return {token["meta"]["id"] for token in cluster.json("token", "ls")}


def test_draining_a_host_fails_no_request(cluster: Cluster, host: Host) -> None:
    load = Load(cluster, WEB)
    assert host.containerd.running()
    cluster.fairway("node", "drain", host.name)
    assert not host.containerd.running()
    assert len(cluster.serving(WEB)) == REPLICAS
    assert load.failures == []


def test_tasks_lost_to_a_power_cut_serve_again_within_eight_seconds(cluster: Cluster, host: Host) -> None:
    load = Load(cluster, WEB, via=[each for each in cluster.hosts if each is not host])
    lost, cut_s = len(host.containerd.running()), cluster.simulation.now_s
    host.cut_power()
    cluster.wait_serving(WEB, REPLICAS, RECOVERY_S_MAX)
    cluster.sleep(cut_s + RECOVERY_S_MAX - cluster.simulation.now_s)
    assert load.failures and not load.failing
    assert len(load.answered_by) == REPLICAS + lost


def test_after_a_power_cut_of_all_hosts_everything_comes_back(cluster: Cluster) -> None:
    deploy_site(cluster)
    cluster.fairway("token", "create", "--role", "worker", "--valid", "1h")
    tokens, lost = token_ids(cluster), running(cluster)
    for host in cluster.hosts:
        host.cut_power()
    for host in cluster.hosts[:2]:
        host.power_on()
    cluster.sleep(20)
    assert "not back since" in cluster.fairway("status").stdout
    cluster.make_whole()
    cluster.wait_stored(lambda: len({task.meta.id for task in cluster.serving(WEB)} - lost) == REPLICAS, "all run")
    assert token_ids(cluster) == tokens
    assert list(Counter(task.node_id for task in cluster.serving(WEB)).values()) == [2, 2, 2]
    cluster.sleep(1)
    load = Load(cluster, WEB)
    assert (load.answered_by, load.failures) == (running(cluster), [])


def test_a_minority_refuses_writes_and_follows_again_when_healed(cluster: Cluster, host: Host) -> None:
    other = next(each for each in cluster.hosts if each is not host)
    cluster.links.partition([host])
    cluster.sleep(5)
    refused = cluster.fairway("scale", f"{WEB}=1", host=host, ok=False)
    assert refused.returncode == EXIT_UNREACHABLE and "majority" in refused.stderr
    cluster.fairway("scale", f"{WEB}={REPLICAS - 1}", host=other)
    assert host not in map(cluster.host_of, cluster.serving(WEB))
    cluster.make_whole()
    cluster.wait(lambda: len(running(cluster)) == REPLICAS - 1, "no task runs twice")
    assert {task["meta"]["id"] for task in cluster.json("ps", WEB, host=host)} == running(cluster)
