"""Servers with the same host name can join, and a name that was asked for is never ignored."""

from __future__ import annotations

import re

from daemon.node.config.sections import HostConfig
from proto import objects_pb2 as objects
from tests.simulated.releases.apps import compose, service
from tests.simulated.world.cluster import Cluster


def test_the_advice_for_a_second_server_with_the_same_name_works(single: Cluster) -> None:
    (first,) = single.hosts
    folder = single.folder / "namesake"
    second = single.new_host(host=HostConfig(name=first.name, state_folder=folder / "state", run_folder=folder / "run"))
    single.sleep(1)
    token = single.fairway("host", "token", "create", "--role", "voter", "-q").stdout.strip()
    join = ("join", first.address, "--token", token)

    said = single.fairway(*join, host=second, ok=False).stderr

    option, name = re.search(r"`fairway host add USER@HOST (\S+) (\S+)`", said).groups()
    assert option == "--name"
    single.fairway(*join, option, name, host=second)
    assert {node.meta.name for node in single.store.table(objects.Node)} == {first.name, name}
    single.fairway("host", "rm", "--force", name)


def test_a_host_that_replaces_another_is_told_that_it_takes_its_name(single: Cluster) -> None:
    old = single.add_host(worker=True)
    single.wait_steady()
    old.cut_power()
    single.wait(lambda: single.node(old).state == objects.NODE_STATE_DOWN, "the host is down")
    token = single.fairway("host", "token", "create", "--replace", old.name, "-q").stdout.strip()
    new = single.new_host()
    single.sleep(1)

    said = single.fairway("join", single.hosts[0].address, "--token", token, "--name", "other", host=new).stderr

    assert f"is called {old.name}, like the host that it replaces, and not other" in said
    single.fairway("host", "rm", "--force", old.name)


def test_ps_shows_a_removed_host_as_removed(single: Cluster) -> None:
    old = single.add_host(worker=True)
    single.wait_steady()
    single.load_image()
    single.deploy(compose({"web": service(1, deploy={"replicas": 2})}))
    old.cut_power()
    single.wait(lambda: single.node(old).state == objects.NODE_STATE_DOWN, "the host is down")
    single.fairway("host", "rm", "--force", old.name)
    single.sleep(5)
    assert "(removed)" in single.fairway("ps", "-a").stdout
