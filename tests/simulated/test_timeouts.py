"""--timeout covers all waits of an operation on volumes, and counts for each of several services."""

from __future__ import annotations

import json

import pytest
import trio

from connection.failure import EXIT_TIMED_OUT
from daemon.workloads.trash import controller
from tests.simulated.trash.app import deploy, follow, load

SLOW_TO_STOP = {"image": "static-web:1", "entrypoint": ["sleep", "infinity"], "stop_grace_period": "40s"}


def assert_times_out_after_a_minute(cluster, run) -> None:
    began_s = cluster.simulation.now_s
    late = run()
    assert late.returncode == EXIT_TIMED_OUT and "not done after 1m" in late.stderr
    assert 60 < cluster.simulation.now_s - began_s < 63


def test_a_restore_from_the_trash_waits_for_a_task_and_then_for_the_copy(cluster, monkeypatch):
    export = controller._export

    async def slow_export(*arguments):
        await trio.sleep(40)
        await export(*arguments)

    monkeypatch.setattr(controller, "_export", slow_export)
    home, other = cluster.followers()
    cluster.load_image()
    placement = {"placement": {"constraints": [f"node.hostname == {home.name}"]}}
    deploy(cluster, init=False, stop_grace_period="40s", deploy=placement)
    cluster.fairway("volume", "create", "old", "--host", other.name)
    load(cluster, "old", rows="old")
    removed = cluster.fairway("volume", "rm", "old")
    cluster.sleep(5)
    assert_times_out_after_a_minute(
        cluster, lambda: follow(cluster, removed, "--into", "db/data", "--timeout", "1m", ok=False)
    )


def deploy_two_apps(cluster, grace: str) -> None:
    cluster.load_image()
    for app in ("a", "b"):
        service = SLOW_TO_STOP | {"stop_grace_period": grace, "deploy": {"update_config": {"order": "stop-first"}}}
        cluster.deploy(json.dumps({"name": app, "services": {"s": service}}), "--settle", "0s")


@pytest.mark.parametrize("command", ["restart", "service stop"])
def test_each_of_several_services_gets_the_whole_time(make_cluster, command):
    deploy_two_apps(cluster := make_cluster(hosts=1), "40s")
    began_s = cluster.simulation.now_s
    cluster.fairway(*command.split(), "a/s", "b/s", "--timeout", "1m")
    assert cluster.simulation.now_s > began_s + 80
