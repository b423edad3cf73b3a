"""Deploys keep their word: what they say has happened has, in the order that the file asks for."""

from __future__ import annotations

import json
from typing import Any

import pytest

from proto import objects_pb2 as objects
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.containerd.images import IMAGE

HOLDER = """
test -e /data/lock && echo ANOTHER ONE HAS THE DATA OPEN
trap 'sleep 2; rm /data/lock; exit 0' TERM
touch /data/lock
echo row >> /data/rows
sleep infinity & wait
"""


@pytest.fixture
def cluster(cluster: Cluster) -> Cluster:
    cluster.load_image()
    return cluster


def compose(cluster: Cluster, **services: dict[str, Any]) -> str:
    """The path of a file for the app `shop`. `$` needs no escape."""
    usual = {"image": IMAGE, "stop_grace_period": "1s"}
    project = {"name": "shop", "services": {name: usual | own for name, own in services.items()}, "volumes": {"d": {}}}
    path = cluster.folder / "shop.yaml"
    path.write_text(json.dumps(project).replace("$", "$$"))
    return str(path)


def deploy(cluster: Cluster, code: int = 0, timeout: str = "60s", **services: dict[str, Any]) -> str:
    """What a deploy says, which must end with this exit code."""
    done = cluster.fairway("deploy", compose(cluster, **services), "--timeout", timeout, ok=False)
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


def shell(script: str, **settings: Any) -> dict[str, Any]:
    return {"command": ["sh", "-c", script], **settings}


def versions(tasks: list[objects.Task]) -> list[str]:
    return [task.spec.container.environment["V"] for task in tasks]


@pytest.mark.parametrize("after_s", [0, 2.5])
def test_program_that_crashes_while_it_settles_fails_the_deploy(cluster: Cluster, after_s: float) -> None:
    said = deploy(cluster, 7, first=shell(f"sleep {after_s}; echo no database given; exit 3"))
    assert "exit code 3" in said
    assert "  no database given" in said


def test_deploy_without_a_check_ends_three_seconds_after_the_start(cluster: Cluster) -> None:
    deploy(cluster, first=shell("sleep 100"))
    (task,) = cluster.serving("shop/first")
    assert 3.0 <= cluster.simulation.now_s - cluster.container(task).started_s < 3.5


def test_failed_migration_ends_the_deploy_and_the_old_version_goes_on(cluster: Cluster) -> None:
    def version(number: int, status: int) -> dict[str, dict[str, Any]]:
        depends = {"migrate": {"condition": "service_completed_successfully"}}
        return {
            "migrate": shell(f"sleep 2; echo schema {number}; exit {status}", restart="no"),
            "web": {"environment": {"V": str(number)}, "depends_on": depends},
        }

    began_s = cluster.simulation.now_s
    assert "schema 0" in deploy(cluster, 7, **version(0, status=1))
    assert cluster.simulation.now_s - began_s < 4.0
    deploy(cluster, **version(1, status=0))
    said = deploy(cluster, 7, **version(2, status=1))
    assert "schema 2" in said
    assert "web keeps the previous version" in said
    cluster.sleep(5)
    assert versions(cluster.serving("shop/web")) == ["1"]
    deploy(cluster, **version(3, status=0))
    assert versions(cluster.serving("shop/web")) == ["3"]
    assert set(versions([task for task in cluster.tasks("shop/web") if task.status.started_unix_ms])) == {"1", "3"}


def test_one_off_task_that_succeeded_is_shown_as_done(cluster: Cluster) -> None:
    deploy(cluster, setup={"restart": "no", "command": ["echo", "the tables are made"]})
    assert "shop/setup" not in cluster.fairway("doctor", ok=False).stdout
    (line,) = [line for line in cluster.fairway("ls").stdout.splitlines() if line.startswith("shop")]
    assert line.split()[2] == "0/0"
    assert "done" in cluster.fairway("ps", "shop").stdout.splitlines()[1].split()


@pytest.mark.parametrize("volume", ["d:/data", "/data"])
def test_volume_has_one_holder_at_a_time_and_outlives_it(cluster: Cluster, volume: str) -> None:
    holder, name, rows = shell(HOLDER, volumes=[volume], stop_grace_period="10s"), "db", 3
    deploy(cluster, db=holder)
    cluster.fairway("restart", "shop/db.1")
    cluster.sleep(1)
    deploy(cluster, db=holder | {"environment": {"V": "2"}})
    if volume.startswith("d:"):
        deploy(cluster, postgres=holder)
        name, rows = "postgres", 4
    assert "ANOTHER ONE" not in cluster.fairway("logs", "shop").stdout
    (task,) = cluster.serving(f"shop/{name}")
    assert cluster.container(task).read("/data/rows") == b"row\n" * rows


def test_program_that_listens_only_on_loopback_replaces_no_task(cluster: Cluster) -> None:
    def web(address: str) -> dict[str, Any]:
        return {"ports": ["8000"], "command": ["httpd", "-f", "-p", address, "-h", "/www"]}

    deploy(cluster, web=web("8000"))
    before = [task.meta.id for task in cluster.serving("shop/web")]
    assert "answers on 127.0.0.1 only" in deploy(cluster, 4, "3s", web=web("127.0.0.1:8000"))
    assert [task.meta.id for task in cluster.serving("shop/web")] == before


def test_tasks_leave_a_host_whose_label_was_taken_away(cluster: Cluster) -> None:
    def places() -> list[str]:
        return [cluster.host_of(task).name for task in cluster.serving("shop/web")]

    cluster.fairway("node", "label", "host-1", "kept=yes")
    placement = {"constraints": ["node.labels.kept == yes"]}
    deploy(cluster, web={"init": True, "deploy": {"replicas": 2, "placement": placement}})
    cluster.fairway("node", "label", "host-1", "kept=no")
    cluster.sleep(5)
    assert places() == ["host-1"] * 2
    assert "may not run there any more" in cluster.fairway("doctor", ok=False).stdout
    cluster.fairway("node", "label", "host-2", "kept=yes")
    cluster.wait_stored(lambda: places() == ["host-2"] * 2, "all tasks are where they may be")


@pytest.mark.parametrize(("meanwhile", "code"), [("deploy", 12), ("rm", 11)])
def test_deploy_fails_when_its_app_is_changed_or_removed_meanwhile(cluster: Cluster, meanwhile: str, code: int) -> None:
    def web(version: str) -> dict[str, Any]:
        return {"environment": {"V": version}, "deploy": {"replicas": 4}}

    deploy(cluster, web=web("1"))
    second = cluster.start("deploy", compose(cluster, web=web("2")))
    cluster.wait(lambda: "Deploying" in second.stdout, "the deploy has begun")
    if meanwhile == "rm":
        cluster.fairway("rm", "shop")
    else:
        cluster.fairway("deploy", compose(cluster, web=web("3")), "--detach")
    assert second.result().returncode == code, second.result().stderr
