"""`volume clone` without `--snapshot`, which needs a temporary one."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from cli.commands.volumes import changes
from proto.objects_pb2 import Volume
from proto.rules.levels import ORDER_LEVEL
from tests.simulated.volumes import Data, compose, image
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.disks import drivers


@pytest.fixture
def cluster(make_cluster: Callable[..., Cluster]) -> Cluster:
    made = make_cluster(hosts=1)
    made.load_image()
    made.deploy(compose("shop", {"data": image("btrfs")}))
    return made


def test_a_clone_is_finished_without_its_client(cluster: Cluster) -> None:
    data = Data(cluster, "shop/data")
    command = cluster.start("volume", "clone", data.name, "twin")
    cluster.wait_stored(lambda: data.volume.snapshots, "the snapshot is asked for")
    command.interrupt()
    assert command.result().returncode == 130
    cluster.wait_stored(lambda: not data.volume.snapshots, "the snapshot is gone")
    records = Data(cluster, "twin").exported()
    assert records and records == data.written()[: len(records)]


def test_the_command_waits_through_a_restart_of_the_daemon(cluster: Cluster) -> None:
    data, (host,) = Data(cluster, "shop/data"), cluster.hosts
    command = cluster.start("volume", "clone", data.name, "twin")
    cluster.wait_stored(lambda: any(each.handle for each in data.volume.snapshots), "the snapshot is taken")
    host.kill_daemon()
    cluster.simulation.later(5, host.start_daemon)
    assert command.result().returncode == 0 and not data.volume.snapshots


def test_a_snapshot_that_fails_leaves_no_clone(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    async def fail(*_: object) -> str:
        raise OSError("the pool is full")

    monkeypatch.setattr(drivers.FakeImage, "snapshot", fail)
    assert "the pool is full" in cluster.fairway("volume", "clone", "shop/data", "twin", ok=False).stderr
    cluster.wait_stored(lambda: len(cluster.store.table(Volume)) == 1, "the clone is gone")


@pytest.mark.parametrize("level", [ORDER_LEVEL, ORDER_LEVEL - 1])
def test_the_command_leaves_no_snapshot(cluster: Cluster, monkeypatch: pytest.MonkeyPatch, level: int) -> None:
    monkeypatch.setattr(changes, "feature_level_of", lambda *_: level)
    assert cluster.fairway("volume", "clone", "shop/data", "twin").stdout == "twin\n"
    assert "already" in cluster.fairway("volume", "clone", "shop/data", "twin", ok=False).stderr
    assert not Data(cluster, "shop/data").volume.snapshots and Data(cluster, "twin").exported()
