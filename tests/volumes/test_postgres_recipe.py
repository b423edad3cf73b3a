"""The recipe for PostgreSQL on the layouts of the published images, and the commands of the guides that use it."""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Iterator
from typing import Any

import pytest
import yaml

from tests.system.cluster import ROOT, Cluster, run_in_task
from tests.volumes import recipe_images
from tests.volumes.recipe_lab import cluster_with_target

pytestmark = [pytest.mark.lab, pytest.mark.release]

GUIDES = ROOT / "docs/guides"
FILES = dict(re.findall(r"```yaml\n# (\S+)\n(.*?)```", (GUIDES / "databases.md").read_text(), re.DOTALL))
RESTORE = ("volume", "restore", "shop/data", "--replace")
ORDERS = "create table orders as select 1 as id"


@pytest.fixture(scope="module")
def lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with cluster_with_target(tmp_path_factory.mktemp("postgres"), "offsite") as made:
        recipe_images.load_postgres(made, 17)
        yield made


@pytest.fixture
def cluster(lab: Cluster, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    monkeypatch.chdir(lab.folder)
    for name, text in FILES.items():
        (lab.folder / name).write_text(text)
    yield lab
    lab.let_go("shop-staging")
    lab.remove("shop")


def deploy(cluster: Cluster, name: str = "shop", image: Any = None, **environment: str) -> None:
    app = yaml.safe_load(FILES["compose.yaml"]) | {"name": name}
    app["services"]["db"]["environment"] = environment
    app["services"]["db"]["healthcheck"]["interval"] = "1s"
    if image:
        app["volumes"]["data"]["driver"] = "image"
        app["volumes"]["data"]["x-fairway"] |= image
    cluster.deploy(json.dumps(app))


def sql(cluster: Cluster, *statements: str, app: str = "shop") -> list[str]:
    """Runs the statements as an app would: over TCP, with the present password."""
    cluster.wait(lambda: cluster.ready(f"{app}/db", 1, "host-1"), "the database serves")
    client = 'PGPASSWORD=$POSTGRES_PASSWORD psql -h 127.0.0.1 -U postgres -XqAt -v ON_ERROR_STOP=1 "$@"'
    return run_in_task(cluster, f"{app}/db", "sh", "-c", client, "sh", *(f"-c{each}" for each in statements)).split()


def follow(cluster: Cluster, guide: str, heading: str, backup_id: str = "") -> str:
    """Runs the commands of a section, and returns what they have printed."""
    section, said = (GUIDES / guide).read_text().split(f"## {heading}\n")[1].split("\n##")[0], ""
    for command, redirect, file in re.findall(r"^fairway (.*?)(?: ([<>]) (\S+))?$", section, re.MULTILINE):
        arguments = shlex.split(command.replace("4f1c09ab", backup_id or noted_id(said)))
        done = cluster.fairway(*arguments, text_in=(cluster.folder / file).read_text() if redirect == "<" else "")
        if redirect == ">":
            (cluster.folder / file).write_text(done.stdout)
        said += done.stdout + done.stderr
    return said


def noted_id(said: str) -> str:
    return said.partition("to offsite as ")[2][:8]


def back_up(cluster: Cluster) -> str:
    return noted_id(cluster.fairway("volume", "backup", "shop/data").stdout)


@pytest.mark.parametrize(
    ("initialise", "fill", "query"),
    [
        (
            "create database template_postgis is_template true; create extension postgis; create extension vector;\n"
            "\\c template_postgis\ncreate extension postgis;",
            "create table t as select 'POINT(3 4)'::geometry as place, '[3,4]'::vector as embedding",
            "select st_x(place) + vector_dims(embedding) from t",
        ),
        (
            "create extension timescaledb;\n\\c template1\ncreate extension timescaledb;",
            "create table sensors (n int primary key); insert into sensors values (1);"
            "create table t (at timestamptz primary key, n int references sensors);"
            "select create_hypertable('t', 'at');"
            "insert into t values ('2020-01-01', 1), ('2021-01-01', 1), ('2022-01-01', 1), ('2023-01-01', 1)",
            "insert into t values ('2024-01-01', 1); select count(*) from show_chunks('t')",
        ),
    ],
    ids=["postgis and pgvector", "timescaledb"],
)
def test_an_image_with_extensions_restores(cluster: Cluster, initialise: str, fill: str, query: str) -> None:
    deploy(cluster, INIT_SQL=initialise, PRELOAD="timescaledb" * ("timescaledb" in initialise))
    sql(cluster, fill)
    indexes = "select count(*) from pg_indexes where schemaname <> 'pg_catalog'"
    before = sql(cluster, indexes)
    back_up(cluster)
    sql(cluster, "drop table t")
    cluster.fairway(*RESTORE)
    assert sql(cluster, indexes) == before and sql(cluster, query) == ["5"]


def test_the_variables_of_clients_lead_to_no_other_server(cluster: Cluster) -> None:
    deploy(cluster, PGHOST="/tmp", PGOPTIONS="-c lock_timeout=10s")
    other = "initdb -U postgres -N /tmp/other && pg_ctl -D /tmp/other -l /tmp/log -o \"-h '' -k /tmp\" start"
    run_in_task(cluster, "shop/db", "su", "service", "-c", other)
    sql(cluster, ORDERS)
    back_up(cluster)
    deploy(cluster, PGHOST="db")
    cluster.fairway(*RESTORE, "--timeout", "45s")
    assert sql(cluster, "table orders") == ["1"]


def test_a_volume_that_is_more_than_half_full_restores(cluster: Cluster) -> None:
    deploy(cluster, image={"size": "300m", "filesystem": "ext4"})
    fill = "insert into fill select repeat('x', 2000) from generate_series(1, 30000)"
    sql(cluster, "create table fill (t text storage plain)", fill)
    back_up(cluster)
    assert "has grown from" in cluster.fairway(*RESTORE).stderr
    assert sql(cluster, "select count(*) from fill") == ["30000"]


def test_staging_gets_the_data_of_production_and_keeps_its_passwords(cluster: Cluster) -> None:
    for name in ("shop", "shop-staging"):
        deploy(cluster, name, INIT_SQL=f"create user app password 'of {name}'")
    sql(cluster, ORDERS, "create user by_hand password 'x'")
    said = follow(cluster, "environments.md", "Fill staging with production's data")
    assert sql(cluster, "table orders", app="shop-staging") == ["1"]
    login = "host=127.0.0.1 dbname=postgres user=app password='of shop-staging'"
    run_in_task(cluster, "shop-staging/db", "psql", login, "-c", "select")
    assert "at the time of the backup: by_hand." in said


def test_one_table_comes_back(cluster: Cluster) -> None:
    deploy(cluster)
    sql(cluster, ORDERS)
    backup_id = back_up(cluster)
    sql(cluster, "delete from orders", "create table later as select 2")
    follow(cluster, "databases.md", "Get one table back", backup_id)
    assert sql(cluster, "table orders", "table later") == ["1", "2"]


def test_a_major_upgrade_keeps_rows_and_settings_and_can_be_taken_back(cluster: Cluster) -> None:
    recipe_images.load_postgres(cluster, 18)
    deploy(cluster)
    sql(cluster, ORDERS, "alter system set work_mem = '32MB'")
    state = ("table orders", "show work_mem", "select current_setting('server_version_num')::int / 10000")
    said = follow(cluster, "databases.md", "Upgrade to a new major version")
    assert sql(cluster, *state) == ["1", "32MB", "18"]
    follow(cluster, "databases.md", "Go back to the old version", noted_id(said))
    assert sql(cluster, *state) == ["1", "32MB", "17"]
