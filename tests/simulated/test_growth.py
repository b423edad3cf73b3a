"""More hosts than voters: who votes, who only works, and how hosts leave and come back."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

import pytest

from proto import objects_pb2 as objects
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.host import Host

MakeCluster = Callable[..., Cluster]
APP = """
name: wide
services:
  web: {{image: "static-web:1", init: true, deploy: {{replicas: {replicas}}}}}
"""
SECRET_APP = """
name: hidden
services:
  box:
    image: static-web:1
    init: true
    secrets: [of-workers]
    deploy: {placement: {constraints: ["node.role == worker"]}}
secrets: {of-workers: {external: true}}
"""


@pytest.fixture
def with_worker(make_cluster: MakeCluster) -> Cluster:
    """A voter, and host-2 as a worker; each runs one task of wide/web."""
    cluster = make_cluster(hosts=1, workers=1)
    cluster.load_image()
    cluster.deploy(APP.format(replicas=2))
    return cluster


def voters(cluster: Cluster) -> set[str]:
    return {node.meta.name for node in cluster.store.table(objects.Node) if node.voter}


def tasks_by_host(cluster: Cluster) -> Counter[str]:
    return Counter(cluster.host_of(task).name for task in cluster.serving("wide/web"))


def wait_removed(cluster: Cluster, host: Host) -> None:
    cluster.wait(lambda: host.daemon.phase == "removed", f"{host.name} says that it is removed")


def join(cluster: Cluster, host: Host, token: str) -> None:
    cluster.fairway("join", cluster.wait_leader().address, "--token", token, host=host)
    cluster.wait_steady()


def new_token(cluster: Cluster, role: str) -> str:
    return cluster.fairway("token", "create", "--role", role, "-q").stdout.strip()


def test_five_hosts_vote_and_workers_run_tasks_without_the_state(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(hosts=6, workers=1)
    cluster.load_image()
    cluster.deploy(APP.format(replicas=7))
    worker = cluster["host-7"]
    assert len(voters(cluster)) == 5 and worker.name not in voters(cluster)
    assert len(cluster.wait_leader().raft.status().voters) == 5
    assert tasks_by_host(cluster) == Counter(host.name for host in cluster.hosts)
    assert not (worker.config.host.state_folder / "raft").exists()


def test_a_worker_refuses_operator_commands(with_worker: Cluster) -> None:
    done = with_worker.fairway("scale", "wide/web=1", host=with_worker["host-2"], ok=False)
    assert done.returncode != 0 and "this host is a worker and has no say" in done.stderr
    assert with_worker.service("wide/web").spec.replicas == 2


def test_a_worker_has_a_secret_only_while_its_task_needs_it(with_worker: Cluster) -> None:
    cluster, run_folder = with_worker, with_worker["host-2"].config.host.run_folder

    def copies() -> list[str]:
        return [path.name for path in run_folder.rglob("*") if path.is_file() and path.read_bytes() == b"for workers"]

    cluster.fairway("secret", "create", "of-workers", "-", stdin="for workers")
    assert not copies()
    cluster.deploy(SECRET_APP)
    assert copies()
    cluster.fairway("rm", "hidden")
    cluster.poll(lambda: not copies(), "nothing of the secret is left on the worker", 5)


def test_a_host_in_use_is_removed_only_after_a_drain_and_can_join_again(with_worker: Cluster) -> None:
    cluster, worker = with_worker, with_worker["host-2"]
    refused = cluster.fairway("node", "rm", worker.name, ok=False)
    assert refused.returncode != 0 and "drain" in refused.stderr and cluster.node(worker) is not None
    cluster.fairway("node", "drain", worker.name)
    assert tasks_by_host(cluster) == {"host-1": 2}
    cluster.fairway("node", "rm", worker.name)
    assert cluster.node(worker) is None
    wait_removed(cluster, worker)
    assert "removed" in cluster.fairway("status", host=worker, ok=False).stdout
    join(cluster, worker, new_token(cluster, "worker"))
    cluster.fairway("scale", "wide/web=3")
    cluster.wait_serving("wide/web", 3)
    assert tasks_by_host(cluster) == {"host-1": 2, "host-2": 1}


def test_a_host_removed_by_force_reports_removed_only_after_its_clean_up(with_worker: Cluster) -> None:
    cluster, worker = with_worker, with_worker["host-2"]
    cluster.fairway("node", "rm", worker.name, "--force")
    wait_removed(cluster, worker)
    assert not worker.containerd.containers
    assert worker.daemon.parts is None and worker.config.api.port not in worker.wires.listeners
    cluster.wait_stored(lambda: tasks_by_host(cluster) == {"host-1": 2}, "its task runs elsewhere")


def test_join_waits_until_a_removed_host_has_stopped_its_tasks(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(hosts=1, workers=1)
    worker, token = cluster["host-2"], new_token(cluster, "worker")
    cluster.load_image()
    cluster.deploy(APP.format(replicas=2).replace("init: true", "stop_grace_period: 3s"))  # it ignores SIGTERM
    (container,) = worker.containerd.containers.values()
    cluster.fairway("node", "rm", worker.name, "--force")
    cluster.wait(lambda: container.signals, "the task is asked to stop")
    assert container.running
    join(cluster, worker, token)
    assert not container.running and cluster.node(worker).state == objects.NODE_STATE_READY


def test_a_removed_voter_is_not_replaced_by_a_worker(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(hosts=5, workers=1)
    removed = cluster["host-3"]
    cluster.fairway("node", "rm", removed.name, "--force")
    wait_removed(cluster, removed)
    cluster.sleep(5)
    assert len(voters(cluster)) == 3 and "host-6" not in voters(cluster)
    join(cluster, removed, new_token(cluster, "voter"))
    assert voters(cluster) == {f"host-{number}" for number in range(1, 6)}


def test_tasks_of_a_partitioned_zone_spread_over_the_rest_and_end_when_it_returns(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(hosts=5, workers=2)
    north, south = cluster.hosts[:4], cluster.hosts[4:]
    for host in cluster.hosts:
        cluster.fairway("node", "label", host.name, f"zone={'south' if host in south else 'north'}")
    cluster.load_image()
    cluster.deploy(APP.format(replicas=7))
    before = {cluster.host_of(task): cluster.container(task) for task in cluster.serving("wide/web")}
    assert len(before) == 7
    cluster.links.partition(south)
    took_s = cluster.wait_stored(lambda: sum(tasks_by_host(cluster)[host.name] for host in north) == 7, "all run north")
    assert took_s < 8
    assert sorted(tasks_by_host(cluster).values()) == [1, 2, 2, 2]
    cluster.make_whole()
    cluster.wait(lambda: not any(before[host].running for host in south), "the replaced tasks have ended")
    assert all(before[host].running for host in north)
    assert len(cluster.serving("wide/web")) == 7
