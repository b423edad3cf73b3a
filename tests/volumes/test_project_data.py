"""Real databases in folders of the project, while a developer deploys from a folder that has databases of its own."""

from __future__ import annotations

import hashlib
import json
import os
import shutil
import sqlite3
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.docker_parity.stacks import images
from tests.simulated.project_folders.copies import Copy
from tests.system.cluster import Cluster, run_in_task
from tests.system.conftest import keep_logs, make_lab
from tests.volumes import recipe_images
from tests.volumes.database_images import load

pytestmark = [pytest.mark.lab, pytest.mark.release(seconds=120)]

POSTGRES = {
    "image": "postgres:latest",
    "environment": {"POSTGRES_PASSWORD": "example", "POSTGRES_DB": "shop"},
    "stop_grace_period": "20s",
}
PSQL = "psql -h db -U postgres -XqAt -v ON_ERROR_STOP=1"
# Each writer logs the rows that its database has acknowledged.
NOTES = """
trap exit TERM
sqlite3 /app/data/app.db 'pragma journal_mode=wal' 'create table if not exists orders (id)' >/dev/null
while :; do
  sqlite3 /app/data/app.db '.timeout 5000' 'insert into orders values (abs(random())) returning id'
  sleep 0.05
done
"""
ORDERS = (
    f"trap exit TERM; while :; do {PSQL} -c 'insert into orders default values returning id' 2>&-; sleep 0.05; done"
)
SITE = "server {{ listen 80; return 200 '{}'; }}"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with make_lab(1) as lab:
        made = Cluster(lab, tmp_path_factory.mktemp("projects"))
        load(made, "sqlite:1", recipe_images.sqlite())
        for name in ("postgres", "nginx"):
            made.fairway("image", "load", str(images.build(name)))
        yield made
        keep_logs(lab)


def deploy(cluster: Cluster, project: Copy, *options: str) -> subprocess.CompletedProcess[str]:
    return cluster.fairway("deploy", "-f", str(project.folder / "compose.yaml"), "--settle", "0s", *options)


def sql(cluster: Cluster, app: str, *statements: str) -> list[str]:
    command = ("exec", f"{app}/db", "--", "psql", "-h127.0.0.1", "-Upostgres", "-XqAt", "-vON_ERROR_STOP=1")
    cluster.wait(lambda: not cluster.fairway(*command, "-cselect", ok=False).returncode, "PostgreSQL serves")
    return cluster.fairway(*command, *(f"-c{each}" for each in statements)).stdout.split()


def run_locally(cluster: Cluster, folder: Path, *statements: str) -> None:
    """Leaves in ./pgdata what the developer's own server has after these statements."""
    app = {"name": "local", "services": {"db": POSTGRES | {"volumes": ["data:/var/lib/postgresql/data"]}}}
    cluster.deploy(json.dumps(app | {"volumes": {"data": {}}}))
    sql(cluster, "local", *statements, "vacuum freeze")
    cluster.fairway("scale", "local/db=0")
    cluster.fairway("volume", "export", "local/data", str(archive := cluster.folder / "pgdata.tar"))
    shutil.rmtree(folder / "pgdata", ignore_errors=True)
    (folder / "pgdata").mkdir()
    subprocess.run(["tar", "--numeric-owner", "-C", folder / "pgdata", "-xf", archive], check=True)


def acknowledged(cluster: Cluster, service: str) -> set[str]:
    return {
        line.split()[-1] for line in cluster.fairway("logs", service).stdout.splitlines() if line.split()[-1].isdigit()
    }


@pytest.mark.parametrize("how", ["ignored by Git", "without Git, within the folder of the code"])
def test_the_rows_stay_and_the_edits_arrive(cluster: Cluster, how: str) -> None:
    with_git = how == "ignored by Git"
    app = "shop" if with_git else "store"
    project = Copy(None, cluster.folder / app, app)
    writer = {"init": True, "user": "0", "environment": {"PGPASSWORD": "example"}}
    services = {
        "db": POSTGRES | {"volumes": ["./pgdata:/var/lib/postgresql/data"]},
        "orders": writer | {"image": "postgres:latest", "entrypoint": ["sh", "-c", ORDERS]},
        "notes": writer | {"image": "sqlite:1", "entrypoint": ["sh", "/app/notes.sh"]},
        "proxy": {"image": "nginx:latest", "volumes": ["./nginx:/etc/nginx/conf.d"]},
    }
    services["notes"]["volumes"] = ["./src:/app" if with_git else ".:/app", "./data:/app/data"]
    code = "src/notes.sh" if with_git else "notes.sh"
    files = {code: NOTES, "nginx/site.conf": SITE.format("one"), "data/.gitkeep": ""}
    project.write({"compose.yaml": json.dumps({"name": app, "services": services}), **files})
    if with_git:
        project.commit(*files)
    tables = (f"create table {name} as select 1 as price" for name in ("products", "customers"))
    run_locally(cluster, project.folder, *tables, "create table orders (id serial)")
    deploy(cluster, project)
    writers = f"{app}/orders", f"{app}/notes"
    cluster.wait(lambda: all(len(acknowledged(cluster, each)) > 5 for each in writers), "both databases take rows")

    run_locally(cluster, project.folder, "delete from products", "drop table customers, orders")
    project.write({code: f"echo edited >/tmp/version\n{NOTES}", "nginx/site.conf": SITE.format("two")})
    if with_git:
        project.commit()
    with closing(sqlite3.connect(project.folder / "data/app.db", isolation_level=None)) as development:
        development.executescript(
            "pragma journal_mode=wal; create table orders (id); insert into orders values ('test')"
        )
        said = deploy(cluster, project, *["--stop-on-loss"] * with_git).stderr
    assert "./pgdata and volume" in said and "./data and volume" in said

    rows = [acknowledged(cluster, each) for each in writers]
    assert sql(cluster, app, "table products", "table customers") == ["1", "1"]
    assert rows[0] <= {*sql(cluster, app, "table orders")}
    query = ("sqlite3", "/app/data/app.db", ".timeout 5000", "pragma integrity_check", "select id from orders")
    check, *notes = run_in_task(cluster, f"{app}/notes", *query).split()
    assert check == "ok" and rows[1] <= {*notes} and "test" not in notes
    assert run_in_task(cluster, f"{app}/notes", "cat", "/tmp/version") == "edited\n"
    assert run_in_task(cluster, f"{app}/notes", "wget", "-qO-", "http://proxy") == "two"
    cluster.remove(app)
    cluster.remove("local")


def test_a_large_folder_arrives_once_and_belongs_to_the_containers_user(cluster: Cluster) -> None:
    project = Copy(None, cluster.folder / "films", "films").write(
        {"data/sub/film": (film := os.urandom(1 << 20) * 150)}
    )
    service = {"image": "sqlite:1", "init": True, "entrypoint": ["sleep", "1d"], "volumes": ["./data:/films"]}
    project.write({"compose.yaml": json.dumps({"name": "films", "services": {"s": service}})})
    assert "Sent ./data to host-1 (150M)" in deploy(cluster, project).stdout
    script = "sha256sum /films/sub/film; touch /films/new /films/sub/new /films/sub/film"
    assert run_in_task(cluster, "films/s", "sh", "-ec", script).split()[0] == hashlib.sha256(film).hexdigest()
    again = deploy(cluster, project).stdout
    assert "Sen" not in again and "1 unchanged" in again
    cluster.remove("films")
