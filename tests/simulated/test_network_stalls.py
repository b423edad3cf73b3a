"""How long hosts keep the connections to the tasks of a host that is down."""

from __future__ import annotations

import json

import pytest

from tests.simulated.site import WEB
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.host import Host

SLOW_TO_STOP = "trap 'sleep 8; exit 0' TERM; sleep infinity & wait"


def deploy(cluster: Cluster, host: Host, **settings: object) -> tuple[str, set[str]]:
    """Returns the address of the task on `host`, and collects the names of the hosts that cut its connections."""
    cluster.load_image()
    web = {"image": "static-web:1", "init": True, "expose": ["8000"], "deploy": settings}
    cluster.deploy(json.dumps({"name": "site", "services": {"web": web}}))
    (address,) = (task.address for task in cluster.serving(WEB) if task.node_id == cluster.node(host).meta.id)
    cut: set[str] = set()
    for each in cluster.hosts:
        each.kernel.observers.append(lambda *event, name=each.name: event == ("forgot", address) and cut.add(name))
    return address, cut


@pytest.mark.parametrize("leads", [False, True])
def test_the_only_task_keeps_its_connections_and_gets_no_new_ones(cluster: Cluster, leads: bool) -> None:
    client, host = cluster.followers()[0], cluster.wait_leader() if leads else cluster.followers()[1]
    address, cut = deploy(cluster, host, placement={"constraints": [f"node.hostname == {host.name}"]})
    service_id = cluster.service(WEB).meta.id
    cluster.poll(lambda: client.kernel.resolve("1.web.site") == [address], "the task has its name")
    cluster.links.partition([host])
    cluster.sleep(15)
    assert not cut
    assert not client.kernel.backends[service_id] and not client.kernel.resolve("1.web.site")
    assert [each.refused for each in client.kernel.applied.endpoints] == [True]
    cluster.sleep(60)
    cluster.links.heal()
    cluster.poll(lambda: client.kernel.backends[service_id], "the task is back")
    cluster.sleep(5)
    assert not cut


def test_the_wait_is_bounded_while_other_tasks_serve(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    host, returns = cluster.followers()[0], []
    _, cut = deploy(cluster, host, mode="global")
    monkeypatch.setattr(host.kernel.network.challenges, "host_returned", lambda: returns.append(True))
    cluster.links.partition([host])
    cluster.sleep(55)
    assert not cut
    cluster.sleep(20)
    assert cut == {each.name for each in cluster.hosts if each is not host} and not returns
    cluster.links.heal()
    cluster.poll(lambda: returns, "the host checks its connections")
    backends, service_id = cluster.wait_leader().kernel.backends, cluster.service(WEB).meta.id
    cluster.poll(lambda: len(backends[service_id]) == len(cluster.hosts), "the task is back")


def test_a_replaced_task_loses_its_connections(cluster: Cluster) -> None:
    host = cluster.followers()[0]
    _, cut = deploy(cluster, host, replicas=3)
    host.cut_power()
    cluster.wait(lambda: len(cut) == 2, "the other hosts cut its connections", 20)


@pytest.mark.parametrize(("mode", "is_admitted"), [("replicated", True), ("replicated-job", False)])
def test_a_replaced_task_has_its_network_while_it_stops(cluster: Cluster, mode: str, is_admitted: bool) -> None:
    """A worker can take work before its host hears that it is replaced. No host admits a job's second copy."""
    cluster.load_image()
    host = cluster.followers()[0]
    others = [other for other in cluster.hosts if other is not host]
    worker = {"image": "static-web:1", "command": ["sh", "-c", SLOW_TO_STOP], "deploy": {"mode": mode}}
    for other in others:
        cluster.fairway("host", "cordon", other.name)
    cluster.deploy(json.dumps({"name": "site", "services": {"worker": worker}}), "--detach")
    cluster.wait(lambda: cluster.serving("site/worker"), "the worker runs")
    (task,) = cluster.serving("site/worker")
    for other in others:
        cluster.fairway("host", "activate", other.name)
    cluster.links.partition([host])
    cluster.sleep(15)

    def knowing_hosts() -> list[Host]:
        return [each for each in cluster.hosts if each.kernel.applied.endpoints.get(task.meta.id)]

    assert knowing_hosts() == [host]
    (life,) = (life for life in cluster.judge.running() if life.task.meta.id == task.meta.id)
    cluster.links.heal()
    cluster.poll(lambda: life.signalled, "it gets its stop signal")
    cluster.fairway("raft", "transfer", host.name)  # the next leader sends the task as lost again
    cluster.sleep(2)
    assert [local.address for local in host.kernel.applied.tasks] == [task.address]
    assert knowing_hosts() == (cluster.hosts if is_admitted else [])
    assert not any(task.address in each.kernel.resolve("tasks.worker.site") for each in cluster.hosts)
    cluster.poll(lambda: not knowing_hosts(), "it is forgotten once it has ended")
