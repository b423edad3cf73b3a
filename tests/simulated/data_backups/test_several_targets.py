"""A volume with a schedule for each of several targets."""

from __future__ import annotations

import json
from typing import Any

import pytest

from tests.simulated.alerts import Watch
from tests.simulated.backups import access, add_target
from tests.simulated.data_backups.app import database, deployed, read, refused, status, write
from tests.simulated.data_backups.real_restic import Restic
from tests.simulated.volumes import compose
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.restic import Stored

BACK_UP = ("volume", "backup", "db/data")
BOTH = {"to": ["nas", "offsite"], "schedule": "* * * * *"}
YEARLY = "0 3 1 1 *"


def two_targets(cluster: Cluster) -> tuple[Stored, Stored]:
    return add_target(cluster, "nas"), add_target(cluster, "offsite")


def wait_for_backups(cluster: Cluster, stored: Stored, count: int, volume: str = "db/data") -> None:
    """Waits until the repository has got so many more."""
    before = {each.id for each in stored.of(volume)}
    seen: set[str] = set()

    def has_enough() -> bool:
        seen.update(each.id for each in stored.of(volume))
        return len(seen - before) >= count

    cluster.poll(has_enough, f"{count} more backups arrive", 300 * count, every_s=1)


def verified(cluster: Cluster, *options: str) -> list[dict[str, Any]]:
    return json.loads(cluster.fairway("backup", "verify", *options, "-o", "json", ok=False).stdout)


def test_one_schedule_goes_to_each_target(one: Cluster) -> None:
    nas, offsite = two_targets(one)
    deployed(one, BOTH)
    write(one, a="first")
    wait_for_backups(one, offsite, 2)
    assert len(nas.of("db/data")) == 2
    assert {each["target"] for each in one.json("backup", "ls", "--volume", "db/data")} == {"nas", "offsite"}
    why = one.fairway("volume", "why", "db/data").stdout
    assert "ago to nas" in why and "ago to offsite" in why


def test_each_target_has_its_own_schedule_and_retention(one: Cluster, nothing_is_recent: None) -> None:
    nas, offsite = two_targets(one)
    often = {"to": "nas", "schedule": "* * * * *", "keep": {"last": 1}}
    seldom = {"to": "offsite", "schedule": "*/2 * * * *", "keep": {"last": 2}}
    deployed(one, [often, seldom])
    write(one, a="first")
    wait_for_backups(one, offsite, 3)
    one.sleep(20)
    assert (len(nas.of("db/data")), len(offsite.of("db/data"))) == (1, 2)
    assert nas.made >= 5 and offsite.made == 3
    plan = one.deploy(compose("db", {"data": {"x-fairway": {"backup": [often, seldom | {"keep": {"last": 1}}]}}}))
    assert "keeps fewer backups at offsite (last=2 -> last=1)" in plan.stdout + plan.stderr
    one.poll(lambda: len(offsite.of("db/data")) == 1, "retention removes one", 30)


@pytest.mark.parametrize("fault", ["failure", "locked"])
@pytest.mark.parametrize("broken", [0, 1])
def test_a_failing_target_does_not_stop_the_other(one: Cluster, broken: int, fault: str) -> None:
    stored, names = two_targets(one), BOTH["to"]
    deployed(one, BOTH)
    watch = Watch(one)
    setattr(stored[broken], fault, "restic: no route to host")
    wait_for_backups(one, stored[1 - broken], 3)
    assert f"the backup to {names[broken]} failed" in watch.fires("backup-failed").reason
    assert len(watch.open) == 1
    assert f"the backup to {names[broken]} failed" in one.fairway("doctor", ok=False).stdout


def test_each_target_has_its_own_alert(one: Cluster) -> None:
    nas, offsite = two_targets(one)
    deployed(one, BOTH)
    watch = Watch(one)
    nas.failure = "restic: no route to host"
    watch.fires("backup-failed")
    offsite.failure = "restic: access denied"
    one.poll(lambda: len(watch.news) == 2, "the receivers hear of the second target", 300, every_s=1)
    nas.failure = ""
    one.poll(lambda: len(watch.open) == 1, "the first alert is resolved", 1500, every_s=1)
    assert "the backup to offsite failed" in watch.open[0].reason


def test_a_backup_by_hand_goes_to_each_target(one: Cluster) -> None:
    nas, offsite = two_targets(one)
    deployed(one, {"to": ["nas", "offsite"]})
    assert one.fairway(*BACK_UP).stdout.count("Backed up") == 2
    one.fairway(*BACK_UP, "--to", "offsite")
    assert (len(nas.of("db/data")), len(offsite.of("db/data"))) == (1, 2)
    nas.failure = "restic: no route to host"
    done = one.fairway(*BACK_UP, ok=False)
    assert done.returncode and "to nas failed" in done.stderr and "Backed up db/data to offsite" in done.stdout


def test_cancelling_ends_the_backups_that_wait_too(one: Cluster) -> None:
    nas, offsite = two_targets(one)
    data = deployed(one, {"to": ["nas", "offsite"]})
    nas.transfer_s = 100
    one.fairway(*BACK_UP, "--detach")
    one.fairway(*BACK_UP, "--cancel")
    one.sleep(200)
    assert not (nas.of("db/data") or offsite.of("db/data") or status(data).HasField("run"))


def test_verify_fails_for_a_target_that_lacks_a_scheduled_volume(one: Cluster) -> None:
    _, offsite = two_targets(one)
    deployed(one, BOTH | {"schedule": YEARLY})
    one.fairway("cluster", "backup", "--to", "offsite")
    one.fairway(*BACK_UP, "--to", "nas")
    failures = [(each["target"], each["subject"]) for each in verified(one) if each["failed"]]
    assert failures == [("offsite", "db/data")]
    one.fairway(*BACK_UP)
    one.fairway("backup", "verify", "--volume", "db/data")
    del offsite.snapshots[offsite.of("db/data")[0].id]
    assert "db/data: its last backup" in one.fairway("backup", "verify", "--from", "offsite", ok=False).stdout


def test_verify_names_the_volumes_that_a_recovery_from_the_target_would_lack(one: Cluster) -> None:
    two_targets(one)
    deployed(one, {"to": "offsite", "schedule": YEARLY})
    one.fairway(*BACK_UP)
    one.fairway("cluster", "backup", "--to", "nas")
    assert "note   db/data: it has no schedule for nas" in one.fairway("backup", "verify", "--from", "nas").stdout


def test_verify_goes_on_after_a_target_that_cannot_be_read(one: Cluster) -> None:
    nas, _ = two_targets(one)
    deployed(one, {"to": ["nas", "offsite"]})
    one.fairway(*BACK_UP)
    nas.failure = "restic: no route to host"
    assert {(each["target"], each["failed"]) for each in verified(one)} == {("nas", True), ("offsite", False)}


def test_each_target_has_its_own_drills(one: Cluster) -> None:
    _, offsite = two_targets(one)
    database(one, {"to": ["nas", "offsite"], "drill": "*/5 * * * *"}, check="test -e /data/rows")
    write(one, rows="first")
    one.fairway(*BACK_UP)
    drills = verified(one, "--drill", "--volume", "db/data")
    assert [(each["target"], each["failed"]) for each in drills] == [("nas", False), ("offsite", False)]
    watch = Watch(one)
    offsite.lose(b"first")
    assert "from offsite failed" in watch.fires("backup-unverified", "db/data").reason
    one.fairway("backup", "verify", "--drill", "--from", "nas")
    assert "from offsite failed" in one.fairway("doctor", ok=False).stdout


def test_a_change_of_order_keeps_what_is_known_of_each_target(one: Cluster) -> None:
    nas, offsite = two_targets(one)
    data = deployed(one, {"to": "nas"})
    one.fairway(*BACK_UP)
    deployed(one, {"to": ["offsite", "nas"], "schedule": YEARLY})
    assert not status(data).HasField("good")
    one.fairway("backup", "verify", "--from", "nas")
    one.fairway(*BACK_UP, "--to", "offsite")
    deployed(one, {"to": ["nas", "offsite"], "schedule": YEARLY})
    assert status(data).good.snapshot.id == nas.of("db/data")[0].id
    one.fairway("backup", "verify")
    assert "is used by db/data" in refused(one, "backup", "target", "rm", "offsite")
    deployed(one, {"to": "offsite"})
    assert status(data).good.snapshot.id == offsite.of("db/data")[0].id
    one.fairway("backup", "target", "rm", "nas")


def test_a_volume_outside_any_app_gets_and_loses_targets_by_command(one: Cluster) -> None:
    two_targets(one), add_target(one, "usb")

    def change(*options: str) -> list[tuple[str, str]]:
        policy = one.json("volume", "backup", "photos", *options)["backup"]
        return [(each["target"], each["cron"]) for each in (policy, *policy["more"])]

    one.fairway("volume", "create", "photos", "--backup-to", "usb", "--schedule", YEARLY)
    moved = one.fairway("volume", "backup", "photos", "--to", "nas", "--schedule", YEARLY)
    assert "no longer backed up to usb" in moved.stderr and "--add" in moved.stderr
    assert change("--to", "offsite", "--schedule", "0 4 * * *", "--add") == [("nas", YEARLY), ("offsite", "0 4 * * *")]
    assert change("--to", "offsite", "--schedule", "0 5 * * *") == [("nas", YEARLY), ("offsite", "0 5 * * *")]
    assert "name one with --to" in refused(one, "volume", "backup", "photos", "--keep", "last=1")
    assert "not backed up to usb" in refused(one, "volume", "backup", "photos", "--stop", "--to", "usb")
    assert change("--stop", "--to", "nas") == [("offsite", "0 5 * * *")]


def test_a_tenant_needs_a_grant_of_each_target(one: Cluster) -> None:
    add_target(one, "nas"), add_target(one, "offsite")
    one.fairway("tenant", "create", "red", "--backup-target", "nas")
    add = ("volume", "backup", "own", "--to", "offsite", "--schedule", YEARLY, "--add", "--tenant", "red")
    one.fairway("volume", "create", "own", "--backup-to", "nas", "--tenant", "red")
    assert "no backup target 'offsite' for tenant red" in refused(one, *add)
    one.fairway("tenant", "update", "red", "--backup-target", "offsite")
    one.fairway(*add)


def test_a_deploy_refuses_a_second_target_that_does_not_exist(one: Cluster) -> None:
    add_target(one, "nas"), one.load_image()
    done = one.deploy(compose("db", {"data": {"x-fairway": {"backup": BOTH}}}), ok=False)
    assert done.returncode and "there is no backup target 'offsite'" in done.stderr


def test_a_volume_from_the_trash_keeps_the_targets_that_still_exist(one: Cluster) -> None:
    _, offsite = two_targets(one)
    data = deployed(one, {"to": ["nas", "offsite"]})
    write(one, a="first")
    one.fairway(*BACK_UP)
    one.fairway("rm", "db", "--volumes", "--yes")
    one.poll(lambda: one.json("trash", "ls"), "it is in the trash")
    one.fairway("backup", "target", "rm", "nas")
    one.fairway("trash", "restore", one.fairway("trash", "ls", "-q").stdout.strip())
    assert (data.volume.backup.target, [*data.volume.backup.more]) == ("offsite", [])
    assert status(data).good.snapshot.id == offsite.of("db/data")[0].id


def test_a_recovery_works_from_either_target_and_resumes_both_schedules(one: Cluster) -> None:
    nas, offsite = two_targets(one)
    deployed(one, BOTH)
    write(one, a="precious")
    one.fairway("cluster", "backup", "--to", "offsite")
    wait_for_backups(one, offsite, 2)
    one.sleep(10)
    old, fresh = one.hosts[0], one.new_host()
    old.cut_power()
    nas.failure = "restic: no route to host"
    one.sleep(1)
    one.fairway("restore", *access(one), "--yes", host=fresh)
    one.fairway("node", "rm", "--force", old.name)
    assert "--from offsite" in refused(one, "volume", "restore", "--all")
    one.fairway("volume", "restore", "--all", "--from", "offsite")
    assert read(one, "a") == "precious"
    nas.failure = ""
    wait_for_backups(one, nas, 1), wait_for_backups(one, offsite, 1)


@pytest.mark.root
@pytest.mark.parametrize("restic", ["Debian's"], indirect=True)
def test_two_targets_work_with_the_real_restic(restic: Restic, one: Cluster) -> None:
    for name in ("nas", "offsite"):
        one.fairway("backup", "target", "create", name, *access(one, name))
    database(one, {"to": ["nas", "offsite"]})
    write(one, rows="first")
    one.fairway(*BACK_UP)
    write(one, rows="second")
    one.fairway(*BACK_UP, "--to", "offsite")
    assert [len([*restic.folder_of(name).glob("snapshots/*")]) for name in ("/nas", "/offsite")] == [2, 4]
    one.fairway("backup", "verify")
    write(one, rows="a mistake")
    one.fairway("volume", "restore", "db/data", "--replace")
    assert read(one, "rows") == "second"
    restic.folder_of("/offsite").rename(restic.folder.with_name("unmounted"))
    assert "--from nas" in refused(one, "volume", "restore", "db/data", "--replace")
    one.fairway("volume", "restore", "db/data", "--replace", "--from", "nas")
    assert read(one, "rows") == "first"


def test_each_task_of_a_stateful_service_is_backed_up_to_each_target(one: Cluster) -> None:
    nas, offsite = two_targets(one)
    database(one, BOTH, service={"scale": 2, "x-fairway": {"stateful": True}}, dump="echo rows")
    for volume in ("db/data.1", "db/data.2"):
        wait_for_backups(one, nas, 1, volume), wait_for_backups(one, offsite, 1, volume)
    assert len(verified(one, "--drill", "--volume", "db/data")) == 4


def test_a_target_that_waits_for_a_long_upload_to_another_is_overdue(one: Cluster) -> None:
    nas, offsite = two_targets(one)
    offsite.transfer_s = 4500
    deployed(one, {"to": ["nas", "offsite"], "schedule": "*/5 * * * *"})
    watch = Watch(one)
    one.sleep(3600)
    assert "the backup to nas is overdue" in watch.fires("backup-overdue").reason and len(watch.news) == 1
    wait_for_backups(one, nas, 1)


def test_requested_backups_go_on_under_the_next_leader(cluster: Cluster) -> None:
    nas, offsite = two_targets(cluster)
    leader, (other, _) = cluster.leader(), cluster.followers()
    deployed(cluster, {"to": ["nas", "offsite"]}, on=other)
    nas.transfer_s = 30
    cluster.simulation.later(10, leader.cut_power)
    assert cluster.fairway(*BACK_UP, host=other).stdout.count("Backed up") == 2
    assert (nas.made, offsite.made) == (1, 1)
