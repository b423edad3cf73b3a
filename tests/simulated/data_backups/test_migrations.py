"""A migration runs again once the data that it migrated have been replaced."""

from __future__ import annotations

from typing import Any

import pytest

from tests.simulated.backups import add_target
from tests.simulated.releases.apps import compose, service
from tests.simulated.trash.app import load
from tests.simulated.world.cluster import Cluster

KINDS = {"service": {"restart": "no"}, "job": {"deploy": {"mode": "replicated-job"}}}
WARNING = "older than the last run of shop/migrate"


def app(release: int, kind: str) -> str:
    hooks = {"dump": "echo rows", "load": "sh -c 'cat > /data/rows'"}
    services: dict[str, Any] = {
        "db": service(1, volumes=["data:/data"], **{"x-fairway": {"backup": hooks}}),
        "migrate": service(release, "sleep 1", depends_on=["db"], **KINDS[kind]),
        "web": service(
            release,
            volumes=["uploads:/uploads"],
            depends_on={"migrate": {"condition": "service_completed_successfully"}},
        ),
    }
    backed_up = {"x-fairway": {"backup": {"to": "offsite"}}}
    return compose(services, volumes={"data": backed_up, "uploads": backed_up})


def migration_runs(cluster: Cluster, kind: str) -> int:
    """Deploys release 2, and returns how often its migration started."""
    before = {task.meta.id for task in cluster.tasks("shop/migrate")}
    cluster.deploy(app(2, kind), "--settle", "0s")
    return len({task.meta.id for task in cluster.tasks("shop/migrate")} - before)


def backed_up_before_a_migration(cluster: Cluster, kind: str) -> None:
    add_target(cluster)
    cluster.load_image()
    cluster.deploy(app(1, kind), "--settle", "0s")
    for name in ("shop/data", "shop/uploads"):
        cluster.fairway("volume", "backup", name)
    cluster.sleep(5)
    assert migration_runs(cluster, kind) == 1


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("empties_trash", [False, True])
def test_the_next_deploy_migrates_a_restored_database_once(one: Cluster, kind: str, empties_trash: bool) -> None:
    backed_up_before_a_migration(one, kind)
    assert WARNING in one.fairway("volume", "restore", "shop/data", "--replace").stderr
    one.fairway("volume", "backup", "shop/data")
    one.sleep(30)
    if empties_trash:
        one.fairway("trash", "rm", *one.fairway("trash", "ls", "-q").stdout.split())
    assert [migration_runs(one, kind), migration_runs(one, kind)] == [1, 0]


def test_a_drill_and_a_restore_of_other_data_run_no_migration(one: Cluster) -> None:
    backed_up_before_a_migration(one, "service")
    one.fairway("backup", "verify", "--drill", "--volume", "shop/data")
    one.fairway("service", "stop", "shop/web")
    assert WARNING not in one.fairway("volume", "restore", "shop/uploads", "--replace").stderr
    assert migration_runs(one, "service") == 0


def test_the_next_deploy_migrates_imported_data(one: Cluster) -> None:
    backed_up_before_a_migration(one, "service")
    one.fairway("service", "stop", "shop/db")
    load(one, "shop/data", "--replace", rows="from another server")
    one.fairway("start", "shop/db")
    one.sleep(30)
    assert migration_runs(one, "service") == 1
