"""A slot keeps its host name, after which programs such as RabbitMQ name their data."""

from __future__ import annotations

import pytest

from tests.simulated.lifecycle.app import DATA, container, deploy, reboot, service
from tests.simulated.volumes import Data, compose, image


def hostname(cluster, name="mq"):
    return container(cluster, name).request.hostname


def test_it_outlasts_crashes_restarts_updates_stops_and_reboots(one):
    deploy(one, mq=service(volumes=DATA))
    first = hostname(one)
    for _ in range(5):  # more than the store remembers
        container(one, "mq").kill()
        assert hostname(one) == first
    one.fairway("restart", "shop/mq")
    assert hostname(one) == first
    deploy(one, mq=service(volumes=DATA, environment={"V": "2"}))
    assert hostname(one) == first
    one.fairway("scale", "shop/mq=0")
    one.poll(lambda: not one.tasks("shop/mq"), "its tasks are forgotten")
    deploy(one, mq=service(volumes=DATA, scale=1))
    assert hostname(one) == first
    reboot(one, one.hosts[0])
    assert hostname(one) == first
    (task,) = one.serving("shop/mq")
    assert one.hosts[0].kernel.resolve(first, task.address) == [task.address]
    assert [each["meta"]["id"] for each in one.json("inspect", "task", first)] == [task.meta.id]


def test_a_failed_update_beside_the_old_task_does_not_take_its_name(one):
    update = {"update_config": {"order": "start-first", "failure_action": "rollback"}}
    deploy(one, mq=service(deploy=update))
    first = hostname(one)
    assert deploy(one, mq=service("false", deploy=update), ok=False).returncode
    container(one, "mq").kill()
    assert hostname(one) == first
    deploy(one, mq=service(deploy=update, environment={"V": "2"}))
    assert hostname(one) != first


@pytest.mark.parametrize("copies", [0, 1])
def test_it_stays_with_the_data_when_their_host_is_lost(cluster, copies):
    cluster.load_image()
    cluster.deploy(compose("shop", {"data": image("btrfs", copies=1) if copies else {}}))
    first, data = hostname(cluster, "s"), Data(cluster, "shop/data")
    cluster.sleep(30)
    data.home.cut_power()
    cluster.sleep(90)
    cluster.make_whole()
    assert hostname(cluster, "s") == first


def test_a_task_that_may_still_run_keeps_its_name_to_itself(cluster):
    cluster.load_image()
    deploy(cluster, mq=service())
    lost = container(cluster, "mq")
    cluster.links.partition([lost.host])
    cluster.sleep(60)
    assert lost.running and hostname(cluster) != lost.request.hostname
    cluster.make_whole()
