"""Disks that are put back in time, as from a provider's snapshot."""

from __future__ import annotations

import shutil

import pytest

from tests.simulated.backups import add_target
from tests.simulated.data_backups.app import EACH_MINUTE, deployed, read, stop, write
from tests.simulated.trash.app import (
    entries,
    exported,
    follow,
    load,
)
from tests.simulated.volumes import Data, replicated


def save_disk(host):
    """Returns a function that puts the host's pool back, while the host is off."""
    pool, saved = host.disks.pools["default"], host.folder / "saved"
    shutil.copytree(pool, saved)

    def put_back():
        host.disks.replace()
        shutil.copytree(saved, pool, dirs_exist_ok=True)

    return put_back


@pytest.mark.parametrize("filesystem", ["ext4", "btrfs", "xfs"])
@pytest.mark.parametrize("all_off", [False, True])
def test_a_copy_that_is_ahead_is_kept_and_named(cluster, filesystem, all_off):
    data = replicated(cluster, home := cluster.followers()[0], filesystem)
    put_back = save_disk(home)
    write(cluster, rows="newer")
    cluster.sleep(15)
    if not all_off:
        stop(cluster)
    for host in cluster.hosts if all_off else [home]:
        host.cut_power()
    put_back()
    cluster.make_whole()
    cluster.fairway("scale", "db/s=1")
    cluster.poll(lambda: "gone back in time" in cluster.fairway("why").stdout, "it is a problem", every_s=2)
    follow(cluster, cluster.fairway("volume", "why", data.name))
    assert read(cluster, "rows") == "newer"
    Data(cluster, data.name).wait_copied()
    assert "gone back in time" not in cluster.fairway("why").stdout


def test_a_copy_that_has_gone_back_is_just_updated(cluster):
    data = replicated(cluster, cluster.followers()[0])
    put_back = save_disk(copy := data.copies[0])
    cluster.sleep(15)
    copy.cut_power()
    put_back()
    cluster.make_whole()
    data.move(copy)
    cluster.sleep(15)
    assert not entries(cluster) and data.records() == data.written()


def test_a_host_that_has_gone_back_is_a_problem_of_its_volumes(cluster, monkeypatch):
    monkeypatch.setattr("daemon.agent.volumes.disk_age.MARK_INTERVAL_S", 10)
    load(cluster, "db/data", "--host", (home := cluster.followers()[0]).name, rows="mine")
    cluster.sleep(15)
    put_back = save_disk(home)
    for goes_back in (False, True):
        home.cut_power()
        if goes_back:
            put_back()
        cluster.make_whole()
        cluster.sleep(25)
        assert ("gone back in time" in cluster.fairway("why").stdout) == goes_back


def test_the_old_data_of_such_a_host_do_not_become_the_default_of_a_restore(cluster, monkeypatch):
    monkeypatch.setattr("daemon.agent.volumes.disk_age.MARK_INTERVAL_S", 10)
    add_target(cluster)
    deployed(cluster, EACH_MINUTE, on=(home := cluster.followers()[0]))
    cluster.sleep(15)
    put_back = save_disk(home)
    write(cluster, rows="newer")
    cluster.sleep(60)
    home.cut_power()
    put_back()
    cluster.make_whole()
    cluster.sleep(130)
    stop(cluster)
    cluster.fairway("volume", "restore", "db/data", "--replace")
    assert exported(cluster, "db/data", "rows") == "newer"
