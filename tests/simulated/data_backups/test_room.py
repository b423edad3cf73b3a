"""The room that restores and unasked drills need."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from daemon.operations.backup.data import jobs
from proto.data_backups_pb2 import BackupHooks
from storage.errors import StorageFailure
from tests.simulated.backups import add_target
from tests.simulated.data_backups.app import database, read, refused, status, write
from tests.simulated.volumes import Data, compose, image, stored_volumes
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.disks.drivers import FakeImage

MIB = 1 << 20
BACK_UP, RESTORE = ("volume", "backup", "db/data"), ("volume", "restore", "db/data", "--replace")


def backed_up(cluster: Cluster, used_bytes: int, **options: Any) -> Data:
    add_target(cluster)
    data = database(cluster, **options)
    write(cluster, rows="first")
    data.home.disks.filled_bytes[data.id] = used_bytes
    data.home.disk_meter.write(cluster.container(cluster.serving("db/s")[0]), "/data", used_bytes)
    cluster.fairway(*BACK_UP)
    write(cluster, rows="second")
    return data


@pytest.mark.parametrize(("online", "copies"), [(True, 0), (False, 1)])
def test_a_volume_grows_to_hold_both_versions(
    make_cluster: Callable[..., Cluster], monkeypatch: pytest.MonkeyPatch, online: bool, copies: int
) -> None:
    async def grow(driver: FakeImage, in_use: bool, real: Any = FakeImage.grow) -> None:
        if in_use and not online:
            raise StorageFailure("ext4 cannot grow while in use on this host")
        await real(driver, in_use)

    monkeypatch.setattr(FakeImage, "grow", grow)
    cluster = make_cluster(hosts=1 + 2 * copies)
    data = backed_up(cluster, 190 * MIB, volume=image("ext4", copies=copies))
    assert "has grown from 300" in cluster.fairway(*RESTORE).stderr
    assert read(cluster, "rows") == "first" and data.volume.size_bytes > 380 * MIB


def test_a_volume_with_room_keeps_its_size(one: Cluster) -> None:
    data = backed_up(one, 40 * MIB, volume=image("ext4"))
    one.fairway(*RESTORE)
    assert data.volume.size_bytes == 300 * MIB


def test_a_quota_refuses_the_restore_while_the_database_runs(one: Cluster) -> None:
    data = backed_up(one, 190 * MIB, volume=image("ext4"))
    one.fairway("quota", "set", "default", "--disk", "320m")
    task, said = one.serving("db/s")[0], refused(one, *RESTORE)
    assert one.serving("db/s")[0].meta.id == task.meta.id and data.volume.storage.size_bytes == 300 * MIB
    one.fairway(*said.split("`")[1].split()[1:])
    one.fairway(*RESTORE)
    assert read(one, "rows") == "first"


def test_a_full_disk_refuses_the_restore_while_the_database_runs(one: Cluster) -> None:
    data = backed_up(one, 190 * MIB)
    data.home.disk_meter.separate[data.home.config.storage.volumes_folder] = 300 * MIB
    task = one.serving("db/s")[0]
    assert "free some space" in refused(one, *RESTORE)
    assert one.serving("db/s")[0].meta.id == task.meta.id


@pytest.mark.parametrize("may_grow", [True, False])
def test_a_server_that_crashes_for_lack_of_space_gets_more_or_says_so(one: Cluster, may_grow: bool) -> None:
    data = backed_up(one, MIB, volume=image("ext4"), load="sh -c 'cat > /data/rows ; sleep 30'")
    if not may_grow:
        one.fairway("quota", "set", "default", "--disk", "300m")
    one.fairway(*RESTORE, "--detach")
    one.sleep(20)
    data.home.disks.filled_bytes[data.id] = 299 * MIB
    one.sleep(1)
    one.container(max(one.tasks("db/s"), key=lambda each: each.meta.created_unix_ms)).kill()
    data.home.disks.filled_bytes[data.id] = MIB
    one.wait_stored(lambda: not status(data).HasField("run"), "it has ended")
    assert read(one, "rows") == ("first" if may_grow else "second")
    assert may_grow or all(each in status(data).last.result.error for each in ("ran out of space", "quota set"))


@pytest.fixture
def with_recipe(one: Cluster, monkeypatch: pytest.MonkeyPatch) -> Data:
    """Deploys a service whose recipe stands for commands that a simulated task can run."""

    def with_commands(hooks: BackupHooks, *_: object) -> BackupHooks:
        load = ["sh", "-c", "cat > /data/rows ; sleep 5"]
        dump, ready = {"command": ["echo", "rows"]}, {"command": ["true"]}
        return BackupHooks(recipe=hooks.recipe, dump=dump, load={"command": load}, ready=ready)

    monkeypatch.setattr(jobs, "with_commands", with_commands)
    add_target(one), one.load_image()
    volume = image("ext4", backup={"to": "offsite"})
    one.deploy(compose("db", {"data": volume}, **{"x-fairway": {"backup": "postgres"}}), "--settle", "0s")
    return Data(one, "db/data")


@pytest.mark.parametrize(("quota", "tight", "wide"), [("--disk", "400m", "1g"), ("--tasks", "1", "2")])
def test_a_recipe_is_drilled_once_as_soon_as_there_is_room(
    one: Cluster, with_recipe: Data, quota: str, tight: str, wide: str
) -> None:
    drills = []
    for allowed in (tight, wide, wide):
        one.fairway("quota", "set", "default", quota, allowed)
        one.fairway(*BACK_UP)
        one.sleep(40)
        drills.append(status(with_recipe).restored.id)
        assert [*stored_volumes(one)] == ["db/data"] and not with_recipe.volume.problems
    assert drills[0] == "" != drills[1] == drills[2]


def test_a_drill_ends_quietly_with_its_app(one: Cluster, with_recipe: Data) -> None:
    one.fairway(*BACK_UP)
    one.wait_stored(lambda: len(stored_volumes(one)) == 2, "the drill has begun")
    one.fairway("rm", "db", "--yes")
    one.wait_stored(lambda: len(stored_volumes(one)) == 1, "the drill has ended")
    assert not status(with_recipe).drill.result.error


def test_a_drill_by_hand_does_not_settle_for_that_of_an_earlier_backup(one: Cluster, with_recipe: Data) -> None:
    one.fairway(*BACK_UP), one.fairway(*BACK_UP)
    said = one.fairway("backup", "verify", "--drill", "--volume", "db/data").stdout
    assert status(with_recipe).good.snapshot.id[:8] in said
