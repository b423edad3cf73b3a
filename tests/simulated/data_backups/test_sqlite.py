"""SQLite databases in backups and restores. Their files are real, and processes of this machine write to them."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from runtime.model import BindMount
from tests import sqlite_apps
from tests.simulated.backups import add_target
from tests.simulated.data_backups.app import deployed, read, status, stop, write
from tests.simulated.volumes import image
from tests.simulated.world.cluster import Cluster
from tests.sqlite_apps import UNFINISHED, commits_in, killed_after

BACKUP = ("volume", "backup", "db/data")
RESTORE = ("volume", "restore", "db/data")


def folder(cluster: Cluster) -> Path:
    cluster.wait_serving("db/s", 1)
    container = cluster.container(cluster.serving("db/s")[0])
    (mount,) = container.request.mounts
    assert isinstance(mount, BindMount)
    return container.host.disks.writers.moved(container, mount.source)


def names(cluster: Cluster) -> list[str]:
    return sorted(path.name for path in folder(cluster).iterdir() if path.name != "records")


def commits(database: Path) -> int:
    """As its app finds them, with whatever lies beside it."""
    with closing(sqlite3.connect(database)) as connection:
        connection.execute("pragma schema_version")
    return commits_in(database)


@pytest.mark.parametrize("volume", [{}, image("btrfs")], ids=["live", "snapshot"])
def test_every_backup_has_whole_databases_without_logs(one: Cluster, volume: dict[str, object]) -> None:
    stored = add_target(one)
    deployed(one, volume=volume, backup={"to": "offsite"})
    killed_after(sqlite_apps.create(folder(one) / "vault"), "update commits set n = 1")
    killed_after(sqlite_apps.create(folder(one) / "a/b.dat", "delete"), f"update commits set n = 2; {UNFINISHED}")
    write(one, **{"notes-wal": "no database"})
    assert "2 SQLite databases" in one.fairway(*BACKUP).stdout
    ((_, files),) = (snapshot for snapshot in stored.snapshots.values() if snapshot[0].volume)
    assert files.keys() - {"/data/records"} == {"/data/vault", "/data/a/b.dat", "/data/notes-wal"}
    for count, name in enumerate(("/data/vault", "/data/a/b.dat"), 1):
        (one.folder / "copy").write_bytes(files[name])
        assert commits_in(one.folder / "copy") == count


def test_the_recipe_needs_nothing_of_the_image(one: Cluster) -> None:
    add_target(one)
    one.load_image()
    one.deploy("""
name: db
services:
  s: {image: "static-web:1", init: true, volumes: ["data:/data"], x-fairway: {backup: sqlite}}
volumes:
  data: {x-fairway: {backup: {to: offsite, schedule: "0 3 * * *"}}}""")
    assert "has no SQLite database" in one.fairway(*BACKUP).stderr
    for name in ("app.db", "store"):
        killed_after(sqlite_apps.create(folder(one) / name), "update commits set n = 1")
    write(one, **{"bolt.db": "other", "sub__index.db__1": "segment", "upload": "kept"})
    assert "It has a dump of" in one.fairway(*BACKUP).stdout
    for name in ("app.db", "store"):
        killed_after(folder(one) / name, "update commits set n = 2")
    one.fairway(*RESTORE, "--replace")
    assert names(one) == ["app.db", "bolt.db", "store", "sub", "upload"]
    assert [commits(folder(one) / name) for name in ("app.db", "store")] == [1, 1]
    assert [read(one, name) for name in ("bolt.db", "sub/index.db/1", "upload")] == ["other", "segment", "kept"]


@pytest.mark.parametrize("path", ["sub/app.db", "sub"])
def test_a_restored_path_never_meets_the_log_of_another_state(one: Cluster, path: str) -> None:
    add_target(one)
    deployed(one)
    database = sqlite_apps.create(folder(one) / "sub/app.db")
    killed_after(database, "update commits set n = 1")
    one.fairway(*BACKUP)
    killed_after(database, "update commits set n = 2")
    before = one.serving("db/s")[0].meta.id
    one.fairway(*RESTORE, "--path", path, "--replace")
    assert commits(database) == 1
    one.poll(lambda: [task for task in one.serving("db/s") if task.meta.id != before], "its app has reopened it")

    (entry,) = one.json("trash", "ls")
    one.fairway("trash", "restore", entry["id"])
    assert commits(database) == 2

    killed_after(database, "update commits set n = 3")
    database.unlink()
    one.fairway(*RESTORE, "--path", path)
    assert commits(database) == 1


def test_the_log_in_an_older_backup_comes_back_only_with_its_database(one: Cluster) -> None:
    stored = add_target(one)
    deployed(one)
    database = sqlite_apps.create(folder(one) / "sub/app.db")
    write(one, sub__upload="kept")
    one.fairway(*BACKUP)
    killed_after(database, "update commits set n = 1")
    ((_, files),) = (snapshot for snapshot in stored.snapshots.values() if snapshot[0].volume)
    files |= {f"/data/sub/{path.name}": path.read_bytes() for path in database.parent.iterdir()}
    stored.present |= {*files.values()}
    killed_after(database, "update commits set n = 2")
    assert commits(database) == 2
    database.with_name("upload").unlink()
    one.fairway(*RESTORE, "--path", "sub")
    assert commits(database) == 2
    one.fairway(*RESTORE, "--path", "sub/app.db", "--replace")
    assert commits(database) == 1


def test_a_database_without_a_sound_copy_is_backed_up_as_it_is_and_named(one: Cluster) -> None:
    add_target(one)
    data = deployed(one)
    (folder(one) / "damaged").write_bytes(content := b"SQLite format 3\0".ljust(4096, b"x"))
    assert "may be inconsistent: damaged: SQLite cannot open it" in one.fairway(*BACKUP).stderr
    assert "damaged: SQLite cannot open it" in one.fairway("doctor", ok=False).stdout
    assert not status(data).good.sqlite_count
    stop(one)
    one.fairway(*RESTORE, "--replace")
    one.fairway("scale", "db/s=1")
    assert read(one, "damaged") == content.decode()
