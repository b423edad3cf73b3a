"""The host pool grows under traffic until it encloses the VIP pool, and a host gets a block in the new part."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from net.model import LocalTask
from tests.net.traffic import running_traffic
from tests.net.world import CONFIG, ENDPOINTS, HOSTS, Server, World, ask, connect, endpoint, ipv6, refused_at_once

pytestmark = pytest.mark.root

GROWN = replace(CONFIG, host_pool="10.96.0.0/11")


def test_connections_last_and_the_new_addresses_are_those_of_tasks(world: World) -> None:
    web = world.tasks["web1"]
    with running_traffic(web, world.tasks["web2"], "10.112.2.11") as traffic, connect(web, "10.120.0.2") as held:
        assert held.recv(100) == b"one.1 10.112.1.11\n"
        world.apply(config=GROWN)
        held.sendall(b"still there")
        assert held.recv(100) == b"still there"
        traffic.stop()
        assert not traffic.lost
    routes = world.hosts[0].shell("ip route")
    assert "unreachable 10.96.0.0/11" in routes and "10.112.0.0/13" not in routes

    newcomer, process = replace(HOSTS[2], block="10.96.1.0/24", tunnel_address="10.96.1.1"), world.hosts[2]
    task = endpoint("one", 2, 3, "10.96.1.11", "A")
    endpoints = (*(each for each in ENDPOINTS if each.node_id != newcomer.node_id), task)
    changes = {"config": GROWN, "hosts": (*HOSTS[:2], newcomer), "endpoints": endpoints}
    for task_id in process.call("list_task_networks"):
        process.call("delete_task_network", task_id)
    world.apply(**changes)
    own = (LocalTask(task.task_id, task.address, task.networks, service_id=task.service_id),)
    process.call("apply", replace(world.desired, local=newcomer, tasks=own, **changes))
    new = Path(process.call("create_task_network", task.task_id, task.address))
    world.servers.append(Server(new, task.task_name))

    assert ask(web, task.address) == ask(web, "10.120.0.2") == ("one.2", "10.112.1.11")
    assert ask(web, ipv6("10.120.0.2")) == ("one.2", ipv6("10.112.1.11"))
    assert ask(new, "10.120.0.1")[1] == task.address
    assert ask(world.client, HOSTS[0].address, 8082)[0] == "one.2"
    assert ask(world.hosts[0].namespace, "10.120.0.2")[0] == "one.2"
    refused_at_once(web, "10.120.0.3")  # a service without tasks
    refused_at_once(new, "10.112.2.12")  # a task of another network
