"""Alerts of hosts, and what planned work and elections do to them."""

from __future__ import annotations

import json

import pytest

from proto.alerts_pb2 import Alert
from proto.maintenance_pb2 import Maintenance
from tests.simulated.alerts import Watch
from tests.simulated.volumes import Data, compose, image
from tests.simulated.world.cluster import Cluster

pytestmark = pytest.mark.usefixtures("image")

APP = """
name: shop
x-base: &base {image: static-web:1, init: true, expose: ["8000"]}
services:
  web: {<<: *base, deploy: {replicas: 6}}
  agent: {<<: *base, deploy: {mode: global}}
  pinned: {<<: *base, deploy: {placement: {constraints: [node.hostname == %s]}}}
"""


@pytest.mark.parametrize("leads", [pytest.param(False, marks=pytest.mark.release), True])
def test_a_lost_host_is_one_message(cluster: Cluster, leads: bool) -> None:
    watch, host = Watch(cluster), cluster.leader() if leads else cluster.followers()[0]
    cluster.deploy(APP % host.name)
    host.cut_power()
    began_s = cluster.simulation.now_s
    down = watch.fires("host-down", host.name)
    assert 30 <= cluster.simulation.now_s - began_s <= 60
    assert down.reason.endswith("Affected: majority-at-risk; shop/pinned")
    assert watch.fires("below-replicas", "shop/pinned").explained_by == down.meta.id
    assert watch.fires("majority-at-risk").group == down.group
    assert "host-down" in cluster.fairway("status").stdout
    assert "firing (explained)" in cluster.fairway("alert", "ls").stdout

    host.power_on()
    watch.all_resolve()
    assert watch.news == [("host-down", host.name)]
    events = [line for line in cluster.fairway("events").stdout.splitlines() if "host-down" in line]
    assert ["firing" in line for line in events] == [True, False]
    assert {each["state"] for each in cluster.json("alert", "ls", "--all")} == {"resolved"}


@pytest.mark.release
def test_maintenance_of_all_hosts_is_no_alert(cluster: Cluster) -> None:
    watch = Watch(cluster)
    cluster.deploy(APP % "host-2")
    for host in cluster.hosts:
        host.kernel.shell.boot_s = 50.0
    cluster.fairway("maintenance", "run", "--reboot", "--allow-downtime", "--detach")
    (run,) = cluster.store.table(Maintenance)
    cluster.poll(lambda: cluster.store.get(Maintenance, run.meta.id).ended_unix_ms, "the run ends", 300, every_s=1)
    assert [host.boots for host in cluster.hosts] == [2] * 3
    cluster.sleep(15)
    assert not watch.stored


@pytest.mark.release
def test_new_leader_neither_repeats_nor_resolves(cluster: Cluster) -> None:
    for _ in range(2):
        cluster.add_host(worker=True)
    cluster.wait_steady()
    watch = Watch(cluster)
    cluster["host-4"].cut_power()
    cluster["host-5"].kernel.system.disk_used_bytes = 92 << 30
    before = [watch.fires("host-down"), watch.fires("disk-filling")]
    cluster["host-5"].stop_daemon()  # the next leader does not hear of its disk
    cluster.fairway("raft", "transfer", cluster.followers()[0].name)
    cluster.sleep(100)
    cluster["host-5"].start_daemon()
    cluster.sleep(100)
    assert sorted(cluster.store.table(Alert), key=str) == sorted(before, key=str)

    cluster.fairway("node", "rm", "--force", "host-4")
    cluster["host-5"].kernel.system.disk_used_bytes = 89 << 30  # not far enough
    cluster.sleep(120)
    assert [each.meta.name for each in watch.open] == ["disk-filling"]
    cluster["host-5"].kernel.system.disk_used_bytes = 80 << 30
    watch.all_resolve()


def test_what_depends_on_a_lost_host_is_explained_by_it(cluster: Cluster) -> None:
    watch, home = Watch(cluster), cluster.followers()[0]
    services = {
        "db": {"volumes": ["data:/data"], "deploy": {"placement": {"constraints": [f"node.hostname == {home.name}"]}}},
        "web": {"depends_on": ["db"], "deploy": {"placement": {"constraints": [f"node.hostname != {home.name}"]}}},
    }
    services = {name: {"image": "static-web:1", "init": True, **each} for name, each in services.items()}
    cluster.deploy(json.dumps({"name": "shop", "services": services, "volumes": {"data": {}}}))
    home.cut_power()
    for _ in range(3):
        cluster.sleep(5)
        cluster.wait_serving("shop/web", 1)
        cluster.container(cluster.serving("shop/web")[0]).kill(1)
    assert watch.fires("restart-loop").explained_by == watch.fires("host-down").meta.id
    assert watch.news == [("host-down", home.name)]


@pytest.mark.release
def test_copy_that_lags(cluster: Cluster) -> None:
    watch = Watch(cluster)
    cluster.deploy(compose("shop", {"data": image("btrfs", copies=2, interval="30s")}))
    data = Data(cluster, "shop/data")
    cluster.wait_stored(lambda: len(data.copies) == 2, "it has its copies")
    cluster.links.partition([data.home], [data.copies[0]])
    assert watch.fires("copy-lagging").subject == "shop/data"
    cluster.links.heal()
    watch.all_resolve()


@pytest.mark.release
def test_host_that_comes_and_goes_is_one_alert(cluster: Cluster) -> None:
    watch, host = Watch(cluster), cluster.followers()[0]
    for _ in range(6):
        host.cut_power()
        cluster.sleep(28)
        host.power_on()
        cluster.sleep(4)
    watch.all_resolve()
    assert watch.news == [("host-down", host.name)]


@pytest.mark.release
def test_drains_restarts_and_a_power_cut_of_all_hosts_are_no_alert(cluster: Cluster) -> None:
    watch = Watch(cluster)
    cluster.deploy(APP % "host-1")
    for host in cluster.hosts:
        host.cut_power()
    for host in cluster.hosts:
        host.power_on()
        cluster.sleep(55)
    cluster["host-1"].stop_daemon()
    cluster.sleep(170)
    cluster.make_whole()
    cluster.fairway("node", "drain", "host-3")
    cluster["host-3"].cut_power()
    cluster.sleep(170)
    assert not watch.news
    watch.fires("majority-at-risk")  # it stays away
    assert watch.news == [("majority-at-risk", "simulated")]
    cluster["host-3"].power_on()
    watch.all_resolve()


@pytest.mark.release
def test_volume_on_a_failing_disk(cluster: Cluster) -> None:
    watch = Watch(cluster)
    cluster.deploy(compose("shop", {"data": image("ext4")}))
    home = Data(cluster, "shop/data").home
    home.cut_power()
    home.disks.fail()
    home.power_on()
    watch.fires("volume-failing", "shop/data")
    cluster.sleep(30)
    assert len(watch.news) == 1
    home.disks.repair()
    watch.all_resolve()
