"""`restart APP`, which the leader carries out one service after the other."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from daemon.workloads.releases.plan import undecided_releases
from proto.objects_pb2 import App
from tests.simulated.access.accounts import add_account, grant
from tests.simulated.releases.apps import compose, service
from tests.simulated.world.cluster import Cluster

NAMES = ("api", "db", "web")
SHOP = compose({name: service(1) for name in NAMES})


def generations(cluster: Cluster) -> list[int]:
    return [cluster.service(f"shop/{name}").generation for name in NAMES]


def wait_for_last(cluster: Cluster) -> None:
    cluster.wait_stored(lambda: [task.generation for task in cluster.serving("shop/web")] == [2], "web is restarted")


def wait_for_failure(cluster: Cluster) -> str:
    cluster.wait_stored(lambda: any(app.restart.failure for app in cluster.store.table(App)), "the restart ends")
    return cluster.fairway("inspect", "app", "shop").stdout


def test_a_restart_keeps_its_order_without_its_client_and_its_leader(make_cluster: Callable[..., Cluster]) -> None:
    cluster = make_cluster()
    cluster.load_image()
    cluster.deploy(SHOP)
    command = cluster.start("restart", "shop")
    cluster.wait_stored(lambda: generations(cluster) == [2, 1, 1], "the first service restarts")
    command.interrupt()
    assert command.result().returncode == 130
    (leader := cluster.leader()).kill_daemon()
    leader.start_daemon()
    wait_for_last(cluster)
    api, db, web = (cluster.service(f"shop/{name}").rollout for name in NAMES)
    assert 0 < api.ended_unix_ms <= db.started_unix_ms < db.ended_unix_ms <= web.started_unix_ms
    assert generations(cluster) == [2, 2, 2] and web.actor == api.actor != ""


def test_stopped_services_start_first_and_the_command_waits_for_all(cluster: Cluster) -> None:
    cluster.deploy(SHOP)
    cluster.fairway("service", "stop", "shop/db")
    listed = add_account(cluster, "ci", grant("deployer", "default", "shop")).json("restart", "shop")
    assert [(each["meta"]["name"], each["generation"]) for each in listed] == [("api", 2), ("web", 2)]
    (db,), (web,) = cluster.serving("shop/db"), cluster.serving("shop/web")
    assert web.generation == 2 and db.status.started_unix_ms < cluster.service("shop/api").rollout.started_unix_ms
    assert cluster.fairway("audit").stdout.count("restart-tasks") == 3


def test_a_service_that_fails_ends_the_restart(cluster: Cluster) -> None:
    cluster.deploy(compose({"api": service(1, "exit 3"), "db": service(1), "web": service(1)}), ok=False)
    done = cluster.fairway("restart", "shop", ok=False)
    assert done.returncode == 7 and "Not restarted so far: db and web" in done.stderr
    assert "api: " in wait_for_failure(cluster) and generations(cluster) == [2, 1, 1]


@pytest.mark.parametrize(
    "command", ["auth ungrant ci --role deployer --tenant default --app shop", "service rollback shop/api"]
)
def test_a_lost_right_or_a_rollback_ends_the_restart(cluster: Cluster, command: str) -> None:
    cluster.deploy(SHOP)
    add_account(cluster, "ci", grant("deployer", "default", "shop")).fairway("restart", "shop", "--detach")
    cluster.fairway(*command.split())
    assert generations(cluster)[1:] == [1, 1]
    wait_for_failure(cluster)
    assert generations(cluster)[1:] == [1, 1]


def test_a_restart_waits_for_a_deploy_and_passes_over_what_was_stopped(cluster: Cluster) -> None:
    cluster.deploy(SHOP)
    cluster.wait_stored(lambda: not undecided_releases(cluster.store), "the first release is done")
    cluster.fairway("restart", "shop", "--detach")
    migration = service(1, "sleep 20", deploy={"mode": "replicated-job"})
    cluster.deploy(compose({"migrate": migration, **{name: service(1) for name in NAMES}}), "--detach")
    cluster.fairway("service", "stop", "shop/db")
    wait_for_last(cluster)
    (job,) = cluster.tasks("shop/migrate")
    assert 0 < job.status.finished_unix_ms < cluster.service("shop/web").rollout.started_unix_ms
    assert generations(cluster) == [2, 1, 2] and cluster.service("shop/db").stopped
