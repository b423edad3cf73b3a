"""Services that stop together do so in the reverse order of `depends_on`."""

from __future__ import annotations

import pytest

from proto.control_pb2 import RemoveAppRequest
from tests.simulated.lifecycle.app import DATA, container, deploy, reboot, service

WORKER = service(
    "trap 'sleep 20; exit 0' TERM; sleep 1000 & wait", stop_grace_period="60s", restart="on-failure", depends_on=["api"]
)


def remove(cluster):
    cluster.call(cluster.control().RemoveApp, RemoveAppRequest(app="shop"))


def deployed(cluster, api_count=1):
    api = service(depends_on=["redis"], volumes=["uploads:/uploads"])
    deploy(cluster, redis=service(volumes=DATA), api=api, worker=WORKER | {"volumes": ["jobs:/jobs"]})
    cluster.fairway("scale", f"shop/api={api_count}")
    return container(cluster, "redis"), container(cluster, "worker")


@pytest.mark.parametrize("api_count", [1, 0])
@pytest.mark.parametrize("way", ["down", "drain", "shutdown"])
def test_a_worker_has_its_broker_until_it_has_ended(one, way, api_count):
    redis, worker = deployed(one, api_count)
    (task,), host = one.serving("shop/worker"), one.hosts[0]
    vip = one.service("shop/redis").vip
    if way == "shutdown":
        host.kernel.shell.reboot()
    elif way == "drain":
        one.fairway("host", "drain", host.name, "--detach")
    else:
        remove(one)
    one.poll(lambda: worker.signals, "the worker has its signal")
    one.sleep(19)
    assert host.kernel.resolve("redis", task.address) == [vip]
    assert host.kernel.resolve("tasks.redis", task.address) and not redis.signals
    one.poll(lambda: redis.signals, "it is the broker's turn", 10)
    assert not worker.running and worker.exit_code == 0
    if way == "drain":
        one.fairway("host", "activate", host.name)
    one.sleep(60)


def test_a_task_that_ends_well_at_a_shutdown_starts_again(one):
    _, worker = deployed(one)
    reboot(one, one.hosts[0])
    assert container(one, "worker") is not worker


def test_a_dependant_that_cannot_be_stopped_holds_up_nothing_for_long(cluster):
    cluster.load_image()
    first, second = ({"placement": {"constraints": [f"node.hostname == {each.name}"]}} for each in cluster.followers())
    deploy(cluster, api=service(deploy=first), worker=WORKER | {"deploy": second})
    api, worker = container(cluster, "api"), container(cluster, "worker")
    worker.host.containerd.kill()
    remove(cluster)
    assert cluster.poll(lambda: api.signals, "it stops regardless", 110) > 60
    cluster.make_whole()


def test_a_deploy_during_the_removal_brings_all_back(one):
    deployed(one)
    remove(one)
    deployed(one)
    assert not one.service("shop/redis").removed_in_order


def test_a_drain_waits_for_the_old_task_of_a_dependant_that_has_moved(one):
    deploy(one, api=service(volumes=DATA), worker=WORKER)
    api, worker = container(one, "api"), container(one, "worker")
    one.add_host()
    one.fairway("host", "drain", api.host.name, "--detach")
    one.poll(lambda: api.signals, "it stops")
    assert not worker.running
    one.fairway("host", "activate", api.host.name)
