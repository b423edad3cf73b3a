"""Volumes with ext4 and copies, whose points are lists of changed blocks."""

from __future__ import annotations

import shutil

import pytest

from daemon.operations.join import initialise
from proto.objects_pb2 import Volume
from proto.rules.levels import TRACKING_LEVEL
from proto.storage_pb2 import Claim
from storage.errors import StorageFailure
from storage.replica import COPY_PREFIX, Replica
from storage.tracking.client import NoTracker
from storage.tracking.marks import LOST
from tests.simulated.volumes import INTERVAL_S, Data, compose, image, replicated
from tests.simulated.world.disks.drivers import FakeImage
from tests.simulated.world.kernel import system

EXT4_OPTIONS = ("--driver", "image", "--size", "300m", "--filesystem", "ext4", "--copies", "1")


@pytest.fixture
def full_transfers(monkeypatch) -> list[str]:
    """Collects the points that were sent without a parent."""
    points, receive = [], Replica.receive

    async def noting(self, header, *rest):
        await receive(self, header, *rest)
        points.extend([] if header.parent else [header.point])

    monkeypatch.setattr(Replica, "receive", noting)
    return points


def deploy(cluster, **options) -> Data:
    cluster.deploy(compose("db", {"data": image("ext4", **options)}))
    (data := Data(cluster, "db/data")).wait_copied()
    return data


@pytest.mark.parametrize("copies", [1, 2])
def test_moves_lose_nothing_and_send_only_changes(cluster, full_transfers, copies):
    cluster.load_image()
    data = deploy(cluster, copies=copies, interval="10s")
    for _ in range(3):
        data.move(data.copies[-1])
        cluster.sleep(INTERVAL_S)
    assert data.records() == data.written()
    assert len(full_transfers) == copies


def test_copies_are_added_and_removed_while_the_task_runs(cluster):
    cluster.load_image()
    for copies in (0, 1, 0, 1):
        data = deploy(cluster, copies=copies)
    assert data.writers() == 1
    data.move(data.copies[0])
    deploy(cluster)
    cluster.wait_stored(lambda: not cluster.store.get(Volume, data.id).copies, "the dropped copy is cleared away")
    data.move(data.other())
    assert data.records() == data.written()


def test_a_host_that_has_lost_its_points_sends_everything_once(cluster, full_transfers):
    data = replicated(cluster, cluster.followers()[0], "ext4")
    for point in [*(data.home.disks.pools["default"] / data.id).rglob(f"{COPY_PREFIX}*")]:
        shutil.rmtree(point)
    before, (copy,) = data.written(), data.copies
    cluster.sleep(3 * INTERVAL_S)
    assert len(full_transfers) == 2
    data.home.cut_power()
    data.wait_write(copy)
    assert data.records()[: len(before)] == before


def test_points_that_are_lost_in_every_transfer_are_reported(cluster, monkeypatch):
    def lose_points(self, point, parent):
        shutil.rmtree(self._points)
        raise StorageFailure(LOST)

    data = replicated(cluster, cluster.followers()[0], "ext4")
    monkeypatch.setattr(FakeImage, "sending", lose_points)
    cluster.wait_stored(lambda: data.volume.copies[0].problem == LOST, "the copy has a problem")


def test_tasks_run_on_a_single_host_that_cannot_track(make_cluster, monkeypatch):
    async def refuse(_self):
        raise NoTracker("no tracing")

    monkeypatch.setattr(FakeImage, "points", refuse)
    cluster = make_cluster(1)
    cluster.load_image()
    cluster.deploy(compose("db", {"data": image("ext4", copies=1)}))
    cluster.fairway("restart", "db/s")
    assert not Data(cluster, "db/data").volume.problem


def test_a_volume_whose_move_fails_after_its_final_point_is_copied_again(cluster):
    data = replicated(cluster, cluster.followers()[0], "ext4")
    home, (copy,) = data.home, data.copies
    cluster.fairway("volume", "move", data.name, copy.name, "--timeout", "1ms", ok=False)
    cluster.wait_stored(lambda: data.volume.claim.state == Claim.STATE_RELEASING, "its task has stopped")
    copy.cut_power()
    data.wait_write(home)
    cluster.make_whole()
    data.wait_copied()
    data.move(copy)
    assert data.records() == data.written()


def test_a_database_is_told_of_the_faster_file_system(cluster):
    def is_told(name: str, **options) -> bool:
        volume = {"driver": "image", "x-fairway": {"size": "300m", "copies": 1, **options}}
        (file := cluster.folder / "plan.yaml").write_text(compose("db", {"data": volume}, image=name))
        done = cluster.fairway("plan", str(file), ok=False)
        return "slow for a database" in " ".join((done.stdout + done.stderr).split())

    assert [is_told("postgres:17"), is_told("postgres:17", filesystem="btrfs"), is_told("wiki")] == [True, False, False]


def test_no_way_leads_to_copies_of_ext4_while_a_host_has_an_older_build(make_cluster, monkeypatch):
    for module in (system, initialise):
        monkeypatch.setattr(module, "FEATURE_LEVEL", TRACKING_LEVEL - 1)
    cluster = make_cluster(1)
    cluster.load_image()
    data, file = deploy(cluster), cluster.folder / "more.yaml"
    file.write_text(compose("db", {"data": {"driver": "image", "x-fairway": {"size": "300m", "copies": 1}}}))
    for command in (
        ("deploy", str(file)),
        ("volume", "create", "new", *EXT4_OPTIONS),
        ("volume", "convert", data.name, *EXT4_OPTIONS),
    ):
        assert f"level {TRACKING_LEVEL}" in cluster.fairway(*command, ok=False).stderr
