"""Backups and restores after a service, a volume or a target has changed."""

from __future__ import annotations

import re

import pytest

from spec.volumes.backups import DUMP, STOPPED
from tests.simulated.alerts import Watch
from tests.simulated.backups import access, add_target
from tests.simulated.data_backups.app import EACH_MINUTE, database, deployed, read, refused, status, write
from tests.simulated.volumes import compose, stored_volumes
from tests.simulated.world.cluster import Cluster

BACK_UP, RESTORE = ("volume", "backup", "db/data"), ("volume", "restore", "db/data", "--replace")


def test_a_stopped_database_is_copied_at_rest(one: Cluster) -> None:
    add_target(one)
    data = database(one, service={"pre_stop": [{"command": "sleep 5"}]})
    write(one, rows="first")
    one.fairway("scale", "db/s=0")
    one.fairway(*BACK_UP)
    assert status(data).good.snapshot.kind == STOPPED
    one.fairway("scale", "db/s=1")
    one.wait_serving("db/s", 1)
    write(one, rows="second")
    one.fairway("scale", "db/s=0")
    one.fairway(*RESTORE)  # while its task is still stopping
    one.fairway("scale", "db/s=1")
    assert read(one, "rows") == "first"


def test_a_schedule_does_so_only_after_the_operator_and_keeps_the_dumps(one: Cluster, nothing_is_recent: None) -> None:
    stored, data = add_target(one), database(one, EACH_MINUTE | {"keep": {"last": 1}})
    write(one, rows="first")
    one.wait_stored(lambda: status(data).HasField("good"), "the schedule makes a dump")
    one.fairway("scale", "db/s=0")
    one.wait_stored(lambda: "`fairway volume backup db/data`" in status(data).failure, "it says what to do")
    one.fairway(*BACK_UP)
    one.wait_stored(lambda: status(data).removed, "retention removes one", 200)
    assert [each.kind for each in stored.of("db/data") if not each.manual] == [DUMP, STOPPED]


def test_a_restore_does_not_wait_for_a_task_that_was_scaled_away(one: Cluster) -> None:
    add_target(one)
    database(one, service={"scale": 2, "x-fairway": {"stateful": True}}, dump="echo rows")
    one.fairway(*BACK_UP)
    one.fairway("scale", "db/s=1")
    done = one.fairway(*RESTORE, ok=False)
    assert "Restored db/data.1" in done.stdout and "`fairway scale db/s=2` first" in done.stderr


def test_a_volume_that_was_created_anew_names_the_backup_from_before(one: Cluster) -> None:
    add_target(one), database(one)
    write(one, rows="precious")
    one.fairway(*BACK_UP)
    one.fairway("rm", "db", "--volumes", "--yes")
    one.wait_stored(lambda: "db/data" not in stored_volumes(one), "the volume is gone")
    database(one)
    write(one, rows="a fresh installation")
    one.fairway(*BACK_UP)
    assert one.fairway("volume", "backups", "db/data").stdout.count("of an earlier volume") == 1
    one.fairway(*RESTORE, *re.search(r"--backup \w+", one.fairway(*RESTORE).stderr)[0].split())
    assert read(one, "rows") == "precious"


def test_a_restore_finds_the_last_backup_after_a_change_of_target(one: Cluster) -> None:
    add_target(one), add_target(one, "nas"), deployed(one)
    one.fairway(*BACK_UP)
    deployed(one, {"to": "nas"})
    one.fairway("volume", "restore", "db/data", "--as", "old")
    assert "no backup at nas" in refused(one, "volume", "restore", "db/data", "--as", "new", "--from", "nas")


def test_a_new_repository_gets_backups_at_once_or_raises_an_alert(one: Cluster) -> None:
    add_target(one), one.load_image()
    policies = {"data": {"to": "offsite", "schedule": "0 3 1 1 *"}, "more": {"to": "offsite"}}
    one.deploy(compose("db", {name: {"x-fairway": {"backup": each}} for name, each in policies.items()}))
    for name in policies:
        one.fairway("volume", "backup", f"db/{name}")
    watch = Watch(one)
    done = one.fairway("backup", "target", "create", "offsite", *access(one, "empty"), "--replace")
    assert "none of the earlier backups of db/data" in done.stderr
    assert "db/more: its last backup" in watch.fires("backup-unverified").reason
    assert one.links.repositories["/empty"].of("db/data")


@pytest.mark.parametrize("newest", ["offsite", "nas", "usb"])
def test_a_recovery_takes_the_newest_backup_wherever_it_went(one: Cluster, newest: str) -> None:
    """The state is older than the backup. `usb` is no target of the volume, and has its only one."""
    add_target(one), add_target(one, "nas"), add_target(one, "usb")
    deployed(one)
    if newest != "usb":
        one.fairway(*BACK_UP)
    deployed(one, {"to": "nas"})
    one.fairway("backup", "cluster", "--to", "offsite")
    one.fairway("backup", "cluster", "--to", "offsite", "--stop")
    write(one, a="newest")
    one.fairway(*BACK_UP, "--to", newest)
    old, fresh = one.hosts[0], one.new_host()
    old.cut_power()
    one.sleep(1)
    one.fairway("restore", *access(one), "--yes", host=fresh)
    one.fairway("node", "rm", "--force", old.name)
    one.fairway("volume", "restore", "--all")
    assert read(one, "a") == "newest"


def test_a_restore_that_failed_unwatched_is_reported(one: Cluster) -> None:
    add_target(one)
    data = database(one, dump="echo rows", load="false")
    one.fairway(*BACK_UP)
    one.fairway(*RESTORE, "--detach")
    one.wait_stored(lambda: not status(data).HasField("run"), "it ends")
    assert "failed: on host-1: volume db/data: the load command" in one.fairway("volume", "why", "db/data").stdout
