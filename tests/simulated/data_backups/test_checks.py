"""Verification, damaged repositories, passwords and drills."""

from __future__ import annotations

from typing import Any

import pytest
import trio

from daemon.operations.backup.data import verification_plan
from proto.data_backups_pb2 import BackupTarget
from proto.objects_pb2 import Service
from tests.simulated.alerts import Watch
from tests.simulated.backups import PASSWORD, access, add_target
from tests.simulated.data_backups.app import EACH_MINUTE, database, deployed, read, refused, status, write
from tests.simulated.volumes import compose, image, stored_volumes
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.restic import FakeRepository

BACK_UP, VERIFY = ("volume", "backup", "db/data"), ("backup", "verify", "--from", "offsite")
DRILL = ("backup", "verify", "--drill", "--volume", "db/data")
YEARLY = {"to": "offsite", "schedule": "0 3 1 1 *"}
NEW_PASSWORD = "another password, just as good"


def target(cluster: Cluster) -> BackupTarget:
    return next(iter(cluster.store.table(BackupTarget)))


def test_a_scheduled_verification_finds_damage_and_the_data_are_stored_again(
    one: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(verification_plan, "INTERVAL_MS", 200_000)
    stored, watch, _ = add_target(one), Watch(one), deployed(one, YEARLY)
    write(one, a="precious")
    one.fairway(*BACK_UP)
    stored.lose(b"precious")
    assert "it is damaged" in watch.fires("backup-unverified").reason
    watch.all_resolve()
    assert stored.made == 2
    one.fairway("volume", "restore", "db/data", "--as", "old")


@pytest.mark.parametrize("new_leader", [False, True])
def test_a_backup_that_relies_on_lost_data_is_not_reported_as_good(one: Cluster, new_leader: bool) -> None:
    stored, data = add_target(one), deployed(one)
    write(one, a="precious")
    one.fairway(*BACK_UP)
    stored.lose(b"precious")
    if new_leader:
        one.hosts[0].kill_daemon()
        one.hosts[0].start_daemon()
        one.wait_steady()
    assert "may have lost data" in refused(one, *BACK_UP)
    one.fairway(*BACK_UP)
    one.fairway("volume", "restore", "db/data", "--as", "old")
    assert "repository: structure" in one.fairway(*VERIFY).stdout and not status(data).failure


def test_a_backup_that_does_not_end_holds_up_no_verification(one: Cluster) -> None:
    stored, data = add_target(one), deployed(one)
    one.fairway(*BACK_UP)
    stored.transfer_s = 3000
    one.fairway(*BACK_UP, "--detach")
    one.fairway(*VERIFY)
    assert status(data).HasField("run")


def test_a_backup_does_not_wait_for_a_verification(one: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    add_target(one), deployed(one)
    one.fairway(*BACK_UP)
    monkeypatch.setattr(FakeRepository, "check", lambda *_: trio.sleep(30))
    verification = one.start(*VERIFY)
    one.sleep(5)
    one.fairway(*BACK_UP)
    assert not verification.done
    one.poll(lambda: verification.done, "the verification ends")
    assert target(one).verification.unix_ms and not target(one).verification.failures


def test_damage_is_reported_although_a_lock_prevents_its_repair(one: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(verification_plan, "INTERVAL_MS", 60_000)
    stored, watch, _ = add_target(one), Watch(one), deployed(one)
    write(one, a="precious")
    one.fairway(*BACK_UP)
    stored.lose(b"precious")
    stored.locked = True
    assert "cannot be repaired now" in watch.fires("backup-unverified").reason


def test_damage_stops_retention_and_a_restore_takes_the_newest_whole_backup(
    one: Cluster, nothing_is_recent: None
) -> None:
    stored, data = add_target(one), deployed(one, EACH_MINUTE)
    for made, content in enumerate(("first", "second"), 1):
        write(one, a=content)
        one.wait_stored(lambda: len(status(data).known) == made, "the schedule makes a backup", 70)  # noqa: B023
    whole, lost = (each.id[:8] for each in stored.of("db/data"))
    write(one, a="third")
    stored.lose(b"second")
    stored.transfer_s = 30
    said = one.fairway(*VERIFY, ok=False).stdout
    assert "`fairway volume backup db/data --to offsite`" in said and "backup rm" not in said
    done = one.fairway("volume", "restore", "db/data", "--as", "old", "--detach")
    assert "1 newer ones are damaged" in done.stderr and "damaged" in one.fairway("volume", "backups", "db/data").stdout
    stored.transfer_s = 2
    one.poll(lambda: stored.made >= 5, "more are made", 200, every_s=1)
    assert stored.of("db/data")[0].id.startswith(whole)
    assert f"fairway backup rm --from offsite --volume db/data {lost}" in one.fairway(*VERIFY, ok=False).stdout
    one.fairway("backup", "rm", "--from", "offsite", "--volume", "db/data", lost)
    one.poll(lambda: not stored.of("db/data")[0].id.startswith(whole), "retention goes on", 200, every_s=1)
    assert not target(one).verification.failures


def test_no_restore_passes_over_an_unreadable_backup_in_silence(one: Cluster) -> None:
    stored, data = add_target(one), deployed(one)
    one.fairway(*BACK_UP)
    one.fairway("backup", "cluster", "--to", "offsite")
    one.fairway(*BACK_UP)
    stored.spoil(newest := status(data).good.snapshot.id)
    assert f"the last backup, {newest[:8]}" in one.fairway("volume", "restore", "db/data", "--as", "old").stderr
    one.fairway("backup", "cluster", "--to", "offsite", "--stop")
    assert f"move snapshots/{newest} out of it" in one.fairway(*VERIFY, ok=False).stdout
    old, fresh = one.hosts[0], one.new_host()
    old.cut_power()
    one.sleep(1)
    assert newest[:8] in one.fairway("restore", *access(one), "--yes", host=fresh).stdout
    assert "fairway volume restore db/data" in one.fairway("volume", "why", "db/data").stdout
    one.fairway("node", "rm", "--force", old.name)
    assert f"damaged snapshots ({newest[:8]})" in one.fairway("volume", "restore", "--all").stderr


def test_a_restore_that_meets_damage_names_the_verification(one: Cluster) -> None:
    stored, _ = add_target(one), deployed(one)
    write(one, a="precious")
    one.fairway(*BACK_UP)
    stored.lose(b"precious")
    assert "`fairway backup verify --from offsite`" in refused(one, "volume", "restore", "db/data", "--as", "old")


def test_two_names_for_one_repository_get_a_warning(one: Cluster) -> None:
    add_target(one)
    assert "offsite has the same repository" in one.fairway("backup", "target", "create", "twin", *access(one)).stderr


def test_verify_fails_for_a_scheduled_volume_without_its_backup(one: Cluster) -> None:
    stored, _ = add_target(one), deployed(one, YEARLY)
    one.fairway("backup", "cluster", "--to", "offsite")
    assert "FAILED db/data: it has a schedule, and no backup yet" in one.fairway(*VERIFY, ok=False).stdout
    one.fairway(*BACK_UP)
    one.fairway(*VERIFY)
    del stored.snapshots[stored.of("db/data")[0].id]
    assert "is gone; back it up again" in one.fairway(*VERIFY, ok=False).stdout


def test_a_password_that_was_changed_with_restic_fails_the_state_and_verify(one: Cluster) -> None:
    stored = add_target(one)
    one.fairway("backup", "cluster", "--to", "offsite")
    stored.passwords[stored.passwords.index(PASSWORD)] = NEW_PASSWORD
    assert "wrong password" in refused(one, "backup", "cluster", "--to", "offsite")
    assert "FAILED password: it no longer opens" in one.fairway(*VERIFY, ok=False).stdout


def test_a_changed_password_recovers_new_and_earlier_states(one: Cluster) -> None:
    stored, _ = add_target(one), deployed(one)
    write(one, a="precious")
    one.fairway(*BACK_UP)
    one.fairway("backup", "cluster", "--to", "offsite")
    (new := one.folder / "new").write_text(NEW_PASSWORD)
    old_keys = {*stored.passwords}
    one.fairway("backup", "target", "password", "offsite", "--password-file", str(new))
    assert old_keys.isdisjoint(stored.passwords) and len(stored.passwords) == 2
    one.fairway(*VERIFY)
    old, fresh = one.hosts[0], one.new_host()
    old.cut_power()
    one.sleep(1)
    restore = ("restore", "--repository=/offsite", f"--password-file={new}")
    one.fairway(*restore, "--plan", host=fresh)
    del stored.snapshots[[key for key, (each, _) in stored.snapshots.items() if each.kind == "state"][-1]]
    assert "--passphrase-file" in one.fairway(*restore, "--yes", host=fresh, ok=False).stderr
    one.fairway(*restore, access(one)[1].replace("password-file", "passphrase-file"), "--yes", host=fresh)
    one.fairway("node", "rm", "--force", old.name)
    one.wait_steady()
    one.fairway("volume", "restore", "--all")
    assert read(one, "a") == "precious"


@pytest.mark.parametrize("volume", [{}, image("btrfs")], ids=["folder", "btrfs"])
def test_a_drill_runs_the_service_cut_off_and_leaves_nothing(one: Cluster, volume: Any) -> None:
    add_target(one)
    data = database(one, volume=volume, check="sh -c 'test -e /data/rows && test -e /data/files/a'")
    write(one, rows="first", files__a="kept")
    one.fairway(*BACK_UP)
    write(one, rows="second")
    task, requests = one.serving("db/s")[0], []
    data.home.containerd.observers.append(lambda event, each: event == "created" and requests.append(each.request))
    assert "and its service worked on it" in one.fairway(*DRILL).stdout
    assert len(requests) == 2 and not any(each.network_namespace for each in requests)
    assert read(one, "rows") == "second" and one.serving("db/s")[0].meta.id == task.meta.id
    assert "The last drill that worked" in one.fairway("volume", "backups", "db/data").stdout
    one.poll(lambda: [*stored_volumes(one)] == ["db/data"] and len(one.store.table(Service)) == 1, "nothing is left")


def test_a_scheduled_drill_raises_an_alert_until_one_works(one: Cluster) -> None:
    add_target(one)
    watch, data = Watch(one), database(one, {"to": "offsite", "drill": "* * * * *"}, check="test -e /data/wanted")
    write(one, rows="first")
    one.fairway(*BACK_UP)
    assert "db/data: the check command ended with exit code 1" in watch.fires("backup-unverified", "db/data").reason
    write(one, wanted="")
    one.fairway(*BACK_UP)
    watch.all_resolve()
    assert status(data).restored.drill_of == data.id


def test_a_drill_watches_a_service_without_a_check_and_says_so(one: Cluster) -> None:
    add_target(one)
    one.load_image()
    command = ["sh", "-c", "sleep 20 && test ! -e /data/broken && exec sleep infinity"]
    volumes = {"data": {"x-fairway": {"backup": YEARLY}}}
    one.deploy(compose("db", volumes, entrypoint=command))
    one.fairway(*BACK_UP)
    for said in (one.fairway(*DRILL).stdout, one.fairway("volume", "backups", "db/data").stdout):
        assert "no health check or `check` command shows whether it works" in said and "worked on it" not in said
    one.deploy(compose("db", volumes, entrypoint=command, healthcheck={"test": ["CMD", "true"], "interval": "1s"}))
    assert "its service worked on it" in one.fairway(*DRILL).stdout
    one.deploy(compose("db", volumes, entrypoint=command), "--settle", "25s")
    write(one, broken="")
    one.fairway(*BACK_UP)
    assert "its service has ended on the restored data" in one.fairway(*DRILL, ok=False).stdout


def test_a_volume_that_was_removed_and_restored_has_its_backup(one: Cluster) -> None:
    add_target(one)
    deployed(one, YEARLY)
    write(one, rows="first")
    one.fairway(*BACK_UP)
    one.fairway("rm", "db", "--volumes", "--yes")
    one.poll(lambda: "db/data" not in stored_volumes(one), "the volume is gone")
    deployed(one, YEARLY)
    assert "no backup yet" in one.fairway(*VERIFY, ok=False).stdout
    one.fairway("scale", "db/s=0")
    one.fairway("volume", "restore", "db/data", "--replace")
    assert "FAILED" not in one.fairway(*VERIFY).stdout


def test_a_drill_of_files_starts_the_service_on_them(one: Cluster) -> None:
    add_target(one)
    one.load_image()
    command = ["sh", "-c", "echo opening the data && test ! -e /data/broken && exec sleep infinity"]
    volumes = {"data": {"x-fairway": {"backup": YEARLY}}, "other": {}}
    one.deploy(compose("db", volumes, entrypoint=command), "--settle", "0s")
    assert "has no backup yet" in one.fairway(*DRILL, ok=False).stdout
    one.fairway(*BACK_UP)
    assert one.fairway("backup", "verify", "--drill", "--from", "offsite").stdout.count("ok ") == 1
    write(one, broken="")
    one.fairway(*BACK_UP)
    said = one.fairway(*DRILL, ok=False).stdout
    assert "its service has ended on the restored data" in said and "its log says: opening the data" in said


def test_a_recovery_names_the_state_before_a_damaged_one_and_ends_its_drills(one: Cluster) -> None:
    stored, _ = add_target(one), database(one, check="sleep infinity")
    write(one, rows="first")
    one.fairway(*BACK_UP)
    drill = one.start(*DRILL)
    one.wait_stored(lambda: len(stored_volumes(one)) == 2, "the drill has begun")
    for _ in range(2):
        one.fairway("backup", "cluster", "--to", "offsite")
    stored.lose([*stored.snapshots.values()][-1][1]["/cluster.fairway-backup"])
    drill.interrupt()
    old, fresh = one.hosts[0], one.new_host()
    old.cut_power()
    one.sleep(1)
    said = one.fairway("restore", *access(one), "--yes", host=fresh, ok=False).stderr
    one.fairway("restore", *access(one), "--yes", *said.split("`")[1].split(), host=fresh)
    one.fairway("node", "rm", "--force", old.name)
    one.poll(lambda: [*stored_volumes(one)] == ["db/data"] and len(one.store.table(Service)) == 1, "the drill is gone")
    assert not stored_volumes(one)["db/data"].backup_status.HasField("drill")


def test_a_drill_runs_without_the_privileges_of_its_service(one: Cluster) -> None:
    add_target(one)
    data, specs = database(one, service={"cap_add": ["NET_ADMIN", "CHOWN"], "security_opt": ["seccomp=unconfined"]}), []
    write(one, rows="first")
    one.fairway(*BACK_UP)
    data.home.containerd.observers.append(lambda event, each: event == "created" and specs.append(each.request.spec))
    one.fairway(*DRILL)
    assert {(*each.cap_add, each.seccomp_profile) for each in specs} == {("CHOWN", "")}
