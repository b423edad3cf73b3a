"""A cluster whose disk is put back from a provider's snapshot, while its target has newer backups."""

from __future__ import annotations

import shutil
from collections.abc import Callable

import pytest

from tests.simulated.alerts import Watch
from tests.simulated.backups import access, add_target
from tests.simulated.data_backups.app import EACH_MINUTE, database, read, refused, status, write
from tests.simulated.volumes import Data
from tests.simulated.world.cluster import Cluster

BACK_UP, RESTORE = ("volume", "backup", "db/data"), ("volume", "restore", "db/data", "--replace")


def saved_disk(cluster: Cluster) -> Callable[[], None]:
    """Saves the only host's disk, and returns a function that puts it back."""
    host, saved = cluster.hosts[0], cluster.folder / "saved"
    host.cut_power()
    shutil.copytree(host.folder, saved)
    start(cluster)

    def put_back() -> None:
        host.cut_power()
        shutil.rmtree(host.folder)
        shutil.copytree(saved, host.folder)
        cluster.forget_history()
        start(cluster)

    return put_back


def start(cluster: Cluster) -> None:
    cluster.make_whole()
    cluster.sleep(15)
    cluster.wait_serving("db/s", 1)


def wait_scheduled(cluster: Cluster, data: Data) -> str:
    before = status(data).good.snapshot.id
    cluster.wait_stored(lambda: status(data).good.snapshot.id != before, "the schedule makes a backup", 200)
    return status(data).good.snapshot.id


def test_older_data_neither_hide_nor_displace_the_newer_backup(one: Cluster, nothing_is_recent: None) -> None:
    add_target(one)
    data = database(one, EACH_MINUTE)
    write(one, rows="old")
    put_back = saved_disk(one)
    write(one, rows="new")
    newer = wait_scheduled(one, data)
    put_back()
    for _ in range(3):
        wait_scheduled(one, data)
    said = [one.fairway(*command.split(), ok=False).stdout for command in ("why", "doctor", "alert ls")]
    one.fairway(*RESTORE)
    assert read(one, "rows") == "new"
    assert all("gone back in time" in each and newer[:8] in each for each in said), said
    write(one, rows="newest")
    wait_scheduled(one, data)
    one.fairway(*RESTORE)
    assert read(one, "rows") == "newest" and not data.volume.problems


@pytest.mark.parametrize("reachable", [True, False])
def test_the_operator_can_choose_the_older_data(one: Cluster, reachable: bool) -> None:
    stored, data = add_target(one), database(one)
    write(one, rows="old")
    put_back = saved_disk(one)
    write(one, rows="new")
    one.fairway(*BACK_UP)
    stored.failure = "" if reachable else "it does not answer"
    put_back()
    if reachable:
        Watch(one).fires("backup-ahead", "db/data")
    else:
        refused(one, *BACK_UP)
        stored.failure = ""
    assert "gone back in time" in one.fairway(*BACK_UP).stderr
    assert "of older data" in one.fairway("backup", "ls", "--volume", "db/data").stdout
    one.fairway(*BACK_UP, "--accept-older")
    one.fairway(*RESTORE)
    assert read(one, "rows") == "old" and not data.volume.problems


def test_a_recovery_takes_the_newer_state(one: Cluster) -> None:
    add_target(one), database(one)
    put_back, back_up = saved_disk(one), ("cluster", "backup", "--to", "offsite")
    one.fairway("volume", "create", "later")
    one.fairway(*back_up)
    put_back()
    one.fairway(*back_up)
    said = one.fairway("why", ok=False).stdout
    old, fresh = one.hosts[0], one.new_host()
    old.cut_power()
    one.sleep(1)
    one.fairway("cluster", "restore", *access(one), "--yes", host=fresh)
    assert "later" in one.fairway("volume", "ls").stdout and "gone back in time" in said


def test_neither_a_failed_run_nor_the_clock_looks_like_going_back(one: Cluster) -> None:
    add_target(one)
    data = database(one, after="test -e /data/fine")
    write(one, rows="first")
    refused(one, *BACK_UP)
    write(one, fine="")
    one.hosts[0].jump_clock(-120)
    for _ in range(2):
        assert not one.fairway(*BACK_UP).stderr
    assert not data.volume.problems


def test_a_scheduled_dump_waits_for_a_service_that_is_starting(one: Cluster) -> None:
    add_target(one)
    service = {
        "entrypoint": ["sh", "-c", "sleep 20 && touch /tmp/up && exec sleep infinity"],
        "healthcheck": {"test": "test -e /tmp/up", "interval": "1s", "start_period": "1m"},
    }
    data = database(one, EACH_MINUTE, service, dump="sh -c 'test -e /tmp/up && echo rows'")
    wait_scheduled(one, data)
    before = status(data).last.id
    data.home.cut_power()
    one.sleep(70)
    one.make_whole()
    one.wait_stored(lambda: status(data).last.id != before, "it has made up for the backup")
    assert not status(data).last.result.error


def test_a_dump_that_waits_for_a_broken_database_gives_way_to_its_restore(one: Cluster) -> None:
    add_target(one)
    data = database(one, EACH_MINUTE)
    write(one, rows="first")
    wait_scheduled(one, data)
    write(one, broken="")
    one.container(one.serving("db/s")[0]).kill()
    one.sleep(90)
    assert status(data).run.scheduled
    one.fairway(*RESTORE)
    assert read(one, "rows") == "first"


@pytest.mark.parametrize("order", [("nas", "offsite"), ("offsite", "nas")])
def test_backups_to_one_target_do_not_hide_what_was_forgotten_at_another(one: Cluster, order: tuple[str, str]) -> None:
    nas, _ = add_target(one, "nas"), add_target(one)
    data = database(one, {"to": order})
    write(one, rows="old")
    one.fairway(*BACK_UP)
    put_back = saved_disk(one)
    write(one, rows="new")
    one.fairway(*BACK_UP, "--to", "nas")
    newer, nas.failure = nas.of("db/data")[-1].id[:8], "it does not answer"
    put_back()
    one.fairway(*BACK_UP, "--to", "offsite")
    nas.failure = ""
    assert newer in one.fairway(*BACK_UP, "--to", "nas").stderr
    assert (status(data).ahead.id, status(data).ahead.target) == (newer, "nas")
    one.fairway(*RESTORE)
    assert read(one, "rows") == "new"
    assert "gone back" not in one.fairway(*BACK_UP).stderr
