"""Nothing that Fairway does by itself removes the last good copy."""

from __future__ import annotations

from pathlib import Path

from cli.printing import humanize
from tests.simulated.access.accounts import add_account, grant
from tests.simulated.alerts import Watch
from tests.simulated.backups import add_target
from tests.simulated.data_backups.app import EACH_MINUTE, deployed, refused, status, stop
from tests.simulated.volumes import Data, compose
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.restic import Stored


def large_file(data: Data) -> Path:
    return data.home.config.storage.volumes_folder / data.id / "data" / "large"


def wait_made(cluster: Cluster, stored: Stored, count: int) -> None:
    wanted = stored.made + count
    cluster.poll(lambda: stored.made >= wanted, "the schedule makes backups", 70 * count, every_s=1)
    cluster.sleep(2)


def test_recent_backups_stay(one: Cluster) -> None:
    stored, _ = add_target(one), deployed(one, EACH_MINUTE | {"keep": {"daily": 1}})
    one.fairway("volume", "backup", "db/data")
    wait_made(one, stored, 2)
    assert len(stored.snapshots) == 3


def test_a_backup_that_has_shrunk_displaces_nothing_until_it_is_accepted(one: Cluster, nothing_is_recent: None) -> None:
    stored, watch = add_target(one), Watch(one)
    data = deployed(one, EACH_MINUTE | {"keep": {"last": 1}})
    stop(one)
    large_file(data).write_bytes(bytes(3 << 20))
    wait_made(one, stored, 1)
    full = status(data).good.snapshot.id
    large_file(data).unlink()
    assert f"--backup {full[:8]}" in one.fairway("volume", "backup", "db/data").stderr
    wait_made(one, stored, 1)
    watch.fires("backup-shrunk", "db/data")
    listed = one.json("volume", "backups", "db/data")
    assert [(each["shrunk"], each["manual"]) for each in listed] == [(False, False), (True, True), (True, False)]
    assert int(listed[0]["bytes"]) >= 3 << 20
    assert humanize.size(int(listed[0]["bytes"])) in one.fairway("volume", "backups", "db/data").stdout
    assert "has only" in one.fairway("backup", "verify", "--from", "offsite", ok=False).stdout
    assert "has shrunk" in one.fairway("volume", "restore", "db/data", "--as", "copy").stderr
    assert "last good one" in refused(one, "backup", "rm", "--volume", "db/data", full)
    one.fairway("volume", "backup", "db/data", "--accept-size")
    wait_made(one, stored, 1)
    assert [each.manual for each in stored.of("db/data")] == [True, True, False] and not data.volume.problems
    assert f"backup {full[:8]} of" in one.fairway("events").stdout


def test_a_shorter_keep_needs_manage_and_frees_a_full_target(one: Cluster, nothing_is_recent: None) -> None:
    stored, data = add_target(one), deployed(one, EACH_MINUTE | {"keep": {"last": 5}})
    wait_made(one, stored, 3)
    oldest, deployer = next(iter(stored.snapshots)), add_account(one, "ci", grant("deployer", "default"))

    def keeping(count: int) -> str:
        return compose("db", {"data": {"x-fairway": {"backup": EACH_MINUTE | {"keep": {"last": count}}}}})

    assert "manage" in deployer.deploy(keeping(1), ok=False).stderr
    deployer.deploy(keeping(6), "--settle", "0s")
    one.fairway("backup", "rm", "--volume", "db/data")  # the next prune would be due in a day
    stored.failure = "restic: no space left on device"
    assert refused(one, "volume", "backup", "db/data") and status(data).failure
    one.wait_stored(lambda: data.volume.problems, "the failure is reported")
    assert "`fairway backup rm` makes room" in data.volume.problems[0].advice
    stored.failure = ""
    (path := one.folder / "shorter.yaml").write_text(keeping(1))
    assert f"(last=6 -> last=1): this removes backup {oldest[:8]}" in one.fairway("plan", str(path), ok=False).stderr
    said = one.deploy(keeping(1), "--settle", "0s").stderr
    assert f"(last=6 -> last=1): this removes backup {oldest[:8]}" in said
    one.poll(lambda: len(stored.snapshots) == 1 and stored.prunes == 2, "the space is freed")
    assert stored.made == 3


def test_backups_are_removed_by_hand_but_not_the_last_good_one(one: Cluster) -> None:
    stored, _ = add_target(one), deployed(one)
    for _ in range(2):
        one.fairway("volume", "backup", "db/data")
    first, last = stored.snapshots
    assert "no backup 'abc'" in refused(one, "backup", "rm", "--volume", "db/data", first, "abc")
    assert "last good one" in refused(one, "backup", "rm", "--volume", "db/data", first, last)
    assert one.fairway("backup", "rm", "--volume", "db/data", first[:8]).stdout == f"{first[:8]}\n"
    assert [*stored.snapshots] == [last] and stored.prunes == 1


def test_a_backup_by_hand_that_joins_a_scheduled_one_is_spared(one: Cluster, nothing_is_recent: None) -> None:
    stored, data = add_target(one), deployed(one, EACH_MINUTE | {"keep": {"last": 1}})
    one.wait_stored(lambda: status(data).run.node_id, "the schedule begins one")
    assert "was under way already" in one.fairway("volume", "backup", "db/data").stderr
    joined = status(data).good.snapshot.id
    one.wait_stored(lambda: status(data).removed, "retention removes one", 200)
    assert joined in stored.snapshots


def test_a_denser_schedule_needs_manage_also_in_two_steps(one: Cluster) -> None:
    policy = {"to": "offsite", "keep": {"last": 5}}
    stored, _ = add_target(one), deployed(one, policy | {"schedule": "*/2 * * * *"})
    one.poll(lambda: len(stored.snapshots) == 3, "it has scheduled backups", 500)
    deployer = add_account(one, "ci", grant("deployer", "default"))

    def deploy(ok: bool = True, **schedule: str) -> str:
        return deployer.deploy(compose("db", {"data": {"x-fairway": {"backup": policy | schedule}}}), ok=ok).stderr

    deploy()
    assert "manage" in deploy(ok=False, schedule="* * * * *")
    deploy(schedule="*/2 * * * *")


def test_a_shorter_keep_at_a_further_target_needs_manage_also_in_two_steps(one: Cluster) -> None:
    add_target(one)
    nas, further = add_target(one, "nas"), {"to": "nas", "schedule": "* * * * *"}
    deployed(one, [{"to": "offsite"}, further | {"keep": {"last": 5}}])
    wait_made(one, nas, 3)
    deployer = add_account(one, "ci", grant("deployer", "default"))

    def deploy(*schedules: object, ok: bool = True) -> str:
        backup = [{"to": "offsite"}, *schedules]
        return deployer.deploy(compose("db", {"data": {"x-fairway": {"backup": backup}}}), ok=ok).stderr

    assert "manage" in deploy(further | {"keep": {"last": 1}}, ok=False)
    assert "no longer backed up to nas" in deploy()
    assert "manage" in deploy(further | {"keep": {"last": 1}}, ok=False)
