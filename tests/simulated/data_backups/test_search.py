"""Lists, restores and removals find a volume's backups in every target."""

from __future__ import annotations

import pytest

from tests.simulated.backups import add_target
from tests.simulated.data_backups.app import database, deployed, read, refused, stop, write
from tests.simulated.volumes import stored_volumes
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.restic import Stored

BACK_UP, RESTORE = ("volume", "backup", "db/data"), ("volume", "restore", "db/data", "--replace")
LIST = ("backup", "ls", "--volume", "db/data")
UNREACHABLE = "restic: no route to host"


@pytest.fixture
def targets(one: Cluster) -> dict[str, Stored]:
    """`offsite` is the volume's target, and has `first`. `nas` has `second`, and `usb` nothing."""
    stored = {name: add_target(one, name) for name in ("offsite", "nas", "usb")}
    database(one)
    for name, rows in (("offsite", "first"), ("nas", "second")):
        write(one, rows=rows)
        one.fairway(*BACK_UP, "--to", name)
    write(one, rows="present")
    return stored


def test_a_restore_takes_the_backup_that_was_just_made_to_another_target(one: Cluster) -> None:
    add_target(one), add_target(one, "nas")
    deployed(one, {"to": "offsite", "schedule": "0 3 * * *"})
    one.fairway(*BACK_UP)
    write(one, today="new")
    one.fairway(*BACK_UP, "--to", "nas")
    assert [each["target"] for each in one.json(*LIST)] == ["offsite", "nas"]
    stop(one)
    assert "from backup" in (done := one.fairway(*RESTORE)).stdout and "at nas" in done.stdout
    one.fairway("scale", "db/s=1")
    assert read(one, "today") == "new"


def test_a_restore_refuses_if_the_newest_backup_cannot_be_reached(one: Cluster, targets: dict[str, Stored]) -> None:
    targets["nas"].failure = UNREACHABLE
    message = refused(one, *RESTORE)
    assert UNREACHABLE in message and "--from offsite" in message
    assert read(one, "rows") == "present"
    one.fairway(*RESTORE, "--backup", targets["offsite"].of("db/data")[0].id)
    assert read(one, "rows") == "first"


@pytest.mark.parametrize("name", ["offsite", "usb"])
def test_it_only_warns_of_a_target_without_a_newer_one(one: Cluster, targets: dict[str, Stored], name: str) -> None:
    targets[name].failure = UNREACHABLE
    assert f"backup target {name}: {UNREACHABLE}" in one.fairway(*RESTORE).stderr
    assert read(one, "rows") == "second"


@pytest.mark.parametrize(("name", "code", "count"), [("nas", 1, 1), ("usb", 0, 2)])
def test_a_list_says_what_it_lacks(one: Cluster, targets: dict[str, Stored], name: str, code: int, count: int) -> None:
    targets[name].failure = UNREACHABLE
    done = one.fairway(*LIST, "-q", ok=False)
    assert (done.returncode, len(done.stdout.split())) == (code, count)
    assert f"backup target {name}: {UNREACHABLE}" in done.stderr


def test_a_restore_warns_if_the_newest_backup_has_vanished(one: Cluster, targets: dict[str, Stored]) -> None:
    targets["nas"].snapshots.clear()
    assert "is missing from nas" in one.fairway(*RESTORE).stderr


def test_the_backups_of_a_removed_volume_are_found_too(one: Cluster, targets: dict[str, Stored]) -> None:
    one.fairway("rm", "db", "--volumes", "--yes")
    one.wait_stored(lambda: "db/data" not in stored_volumes(one), "the volume is gone")
    assert [each["target"] for each in one.json(*LIST)] == ["offsite", "nas"]
    targets["nas"].failure = UNREACHABLE
    assert "--from offsite" in refused(one, "volume", "restore", "db/data", "--as", "old")


def test_a_listed_backup_can_be_removed_without_naming_its_target(one: Cluster, targets: dict[str, Stored]) -> None:
    one.fairway(*BACK_UP)
    one.fairway(*BACK_UP, "--to", "nas")
    one.fairway("backup", "rm", "--volume", "db/data", *one.fairway(*LIST, "-q").stdout.split()[:2])
    assert [len(targets[name].of("db/data")) for name in ("offsite", "nas")] == [1, 1]


def test_an_incomplete_backup_at_another_target_is_never_taken(one: Cluster, targets: dict[str, Stored]) -> None:
    targets["nas"].lose(b"second")
    assert "may have lost data" in refused(one, *BACK_UP, "--to", "nas")
    one.sleep(120)
    assert [each["incomplete"] for each in one.json(*LIST)] == [False, False, True]
