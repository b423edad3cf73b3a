"""One cheap stack against the results that trial_stacks.py has recorded with Docker, and one through an upgrade."""

from __future__ import annotations

import pytest

from net.netlink.namespaces import within_namespace
from tests.docker_parity import engines
from tests.docker_parity.stacks import images
from tests.docker_parity.stacks.catalogue import STACKS, archives
from tests.docker_parity.stacks.clients import RabbitMq
from tests.docker_parity.stacks.play import play
from tests.system.releases import released

pytestmark = [pytest.mark.lab, pytest.mark.release(seconds=60)]

# 0.13.1 waits for every listed port, so this file lacks that of the management plugin.
BROKER = """
name: mq
services:
  rabbit: {image: rabbitmq, restart: always, ports: ["5672:5672"], volumes: ["data:/var/lib/rabbitmq"]}
volumes: {data: {}}
"""


def test_redis_does_no_worse_than_under_compose(tmp_path):
    stacks = [STACKS["redis"]]
    with engines.fairway(tmp_path, archives(stacks), 1) as engine:
        assert not (found := play(engine, stacks)["redis"].worse_than_recorded()), "\n".join(found)


def test_a_rabbitmq_of_an_earlier_release_keeps_its_queue_through_a_restart(tmp_path_factory):
    with released("0.13.1", 1, tmp_path_factory) as site:
        client, network = RabbitMq(5672), site.lab.host_namespace("host-1")
        site.fairway("image", "load", str(images.build("rabbitmq")))
        site.deploy(BROKER)
        site.wait_reached("127.0.0.1", client.port, ["host-1"])
        within_namespace(network, lambda: client.write("order"))
        tasks = site.running()

        site.upgrade_all()
        assert site.running() == tasks

        site.fairway("restart", "mq")
        site.wait_reached("127.0.0.1", client.port, ["host-1"])
        assert site.running().isdisjoint(tasks) and within_namespace(network, client.read) == {"order"}
