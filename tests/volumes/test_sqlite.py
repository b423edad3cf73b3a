"""Backups and updates of an app that has SQLite built in, in a real container without `sqlite3`."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from storage.sqlite.stray_logs import FOLDER
from tests import sqlite_apps
from tests.sqlite_apps import commits_in
from tests.system.cluster import Cluster, run_in_task
from tests.volumes import database_images, recipe_images
from tests.volumes.recipe_lab import PASSWORD, cluster_with_target

pytestmark = pytest.mark.lab

MODES = ("wal", "delete")
COMMIT = """pragma synchronous = off; begin immediate;
    update accounts set n = n + 1, filler = randomblob(900) where id = (select n * 7 % 2000 from commits);
    update accounts set n = n - 1, filler = randomblob(900) where id = (select n * 13 % 2000 from commits);
    update commits set n = n + 1; commit;""".replace("\n", " ")
# It keeps its connection and is never told to close it, as many apps are not.
SERVER = "rm -f /tmp/in; mkfifo /tmp/in; app /app/app.db <>/tmp/in >/tmp/out 2>&1 & exec sleep 1d"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with cluster_with_target(tmp_path_factory.mktemp("sqlite"), "nas") as made:
        database_images.load(made, "app:1", recipe_images.embedded_sqlite())
        yield made


def deploy(cluster: Cluster, app: str, mount: str, volume: str, script: str, **keys: Any) -> None:
    service = {"image": "app:1", "entrypoint": [], "init": True, "command": ["sh", "-c", script], "volumes": [mount]}
    volumes = {volume: {"x-fairway": {"backup": {"to": "nas"}}}}
    cluster.deploy(json.dumps({"name": app, "services": {"web": service | keys}, "volumes": volumes}))


def back_up(cluster: Cluster, volume: str, into: Path) -> Path:
    """Makes a backup, and returns its files as restic alone restores them."""
    (started,) = cluster.json("volume", "backup", volume)["runs"]
    snapshot = started["run"]["result"]["snapshot"]
    variables = {**os.environ, "RESTIC_PASSWORD": PASSWORD, "RESTIC_REPOSITORY": str(cluster.folder / "nas")}
    command = ["restic", "--no-cache", "restore", f"--target={into}", snapshot.get("files_id") or snapshot["id"]]
    subprocess.run(command, env=variables, check=True, stdout=subprocess.DEVNULL)
    return into / "data"


def ask_app(cluster: Cluster, app: str, statements: str) -> str:
    """Runs the statements in the connection of SERVER."""
    script = """until pidof app >/dev/null; do sleep 0.05; done; : >/tmp/answer
        printf '%s\\n' '.output /tmp/answer' "$0" '.print end' '.output' >/tmp/in
        until grep -q end /tmp/answer; do sleep 0.05; done; cat /tmp/out /tmp/answer"""
    return run_in_task(cluster, f"{app}/web", "sh", "-c", script, statements).removesuffix("end\n").strip()


def state_of(cluster: Cluster, app: str) -> list[str]:
    return ask_app(cluster, app, "select n from commits; select sum(n) from accounts; pragma integrity_check;").split()


@pytest.mark.parametrize("count", [1, pytest.param(50, marks=pytest.mark.release(seconds=240))])
def test_each_backup_of_busy_databases_passes_the_integrity_check(cluster: Cluster, tmp_path: Path, count: int) -> None:
    app = f"busy{count}"
    for mode in MODES:
        sqlite_apps.create(cluster.folder / app / f"${mode} [1]", mode)
    writers = f"""for file in /data/*]; do
        yes '{COMMIT}' | app -bail -cmd '.timeout 60000' "$$file" || touch /data/failed & done; exec sleep 1d"""
    deploy(cluster, app, f"./{app}:/data", f"folder.{app}", writers)
    counts = []
    for number in range(count):
        files = sorted(back_up(cluster, f"{app}/folder.{app}", tmp_path / str(number)).iterdir())
        assert [(file.name, file.stat().st_uid) for file in files] == [("$delete [1]", 999), ("$wal [1]", 999)]
        counts.append([commits_in(file) for file in files])
    assert all(series[0] > 0 and sorted({*series}) == [*series] for series in zip(*counts, strict=True))
    assert not run_in_task(cluster, f"{app}/web", "find", "/data", "!", "-user", "999", "-o", "-name", "failed")
    cluster.remove(app)


@pytest.mark.parametrize("mode", ["wal", pytest.param("delete", marks=pytest.mark.release(seconds=30))])
def test_a_database_that_is_mounted_alone_keeps_its_commits(cluster: Cluster, tmp_path: Path, mode: str) -> None:
    app, volume = f"alone{mode}", f"alone{mode}/file.app.db"

    def deploy_version(version: int) -> None:
        keys = {"user": "0", "environment": {"VERSION": version}, "x-fairway": {"backup": "sqlite"}}
        deploy(cluster, app, "./app.db:/app/app.db", "file.app.db", SERVER, **keys)

    ask = partial(ask_app, cluster, app)
    state = partial(state_of, cluster, app)
    (cluster.folder / "app.db").unlink(missing_ok=True)
    sqlite_apps.create(cluster.folder / "app.db", mode)
    deploy_version(1)
    ask(COMMIT)
    deploy_version(2)
    assert state() == ["1", "0", "ok"]

    ask(COMMIT)
    assert commits_in(back_up(cluster, volume, tmp_path) / "app.db") == 2
    ask(f"{COMMIT} pragma cache_size = 5; {sqlite_apps.UNFINISHED};")
    deploy_version(3)
    assert state() == ["3", "0", "ok"]

    cluster.fairway("volume", "restore", volume, "--replace")
    assert state() == ["2", "0", "ok"]
    ask(COMMIT)
    cluster.fairway("signal", f"{app}/web", "-s", "KILL")
    deploy_version(4)
    assert state() == ["3", "0", "ok"]
    cluster.remove(app)


@pytest.mark.release(seconds=60)
def test_its_commits_outlast_an_upgrade_of_the_daemon_and_a_power_cut(cluster: Cluster) -> None:
    def deploy_version(version: int) -> None:
        keys = {"image": "linked:1", "user": "0", "environment": {"VERSION": version}}
        deploy(cluster, "cut", "./app.db:/app/app.db", "file.app.db", SERVER, **keys)

    root = recipe_images.embedded_sqlite()
    root.folders["srv"] = 0o755
    root.links["app"] = "/srv"
    database_images.load(cluster, "linked:1", root)
    (cluster.folder / "app.db").unlink(missing_ok=True)
    sqlite_apps.create(cluster.folder / "app.db")
    deploy_version(1)
    ask_app(cluster, "cut", COMMIT)
    shutil.rmtree(cluster.lab.paths.disk("host-1") / FOLDER)  # an older daemon has made no records
    cluster.restart("host-1")
    deploy_version(2)
    assert state_of(cluster, "cut") == ["1", "0", "ok"]
    ask_app(cluster, "cut", COMMIT)
    cluster.lab.reboot("host-1")
    cluster.wait_steady()
    deploy_version(3)
    assert state_of(cluster, "cut") == ["2", "0", "ok"]
    cluster.remove("cut")
