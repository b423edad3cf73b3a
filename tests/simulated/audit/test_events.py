"""Who sees which events and logs, and whom events and the history of a service name."""

from __future__ import annotations

from typing import Any

import pytest

from proto.objects_pb2 import Task
from tests.simulated.access.accounts import add_account, add_tenant, grant
from tests.simulated.audit.records import APP, IN_RED, lines_of
from tests.simulated.world.cluster import Cluster


def test_a_caller_sees_the_events_of_its_tenant_or_app(cluster: Cluster, image: None) -> None:
    add_tenant(cluster, "red")
    cluster.deploy(APP.format(name="shop"))
    cluster.deploy(APP.format(name="shop"), *IN_RED)
    cluster.deploy(APP.format(name="blog"), *IN_RED)

    def seen(caller: Any, *arguments: str) -> set[tuple[str, str]]:
        shown = (each for each in lines_of(caller, "events", *arguments) if each["kind"] in ("node", "service"))
        return {(each["tenant"], each["app"]) if each["app"] else ("cluster", "") for each in shown}

    red = {("red", "shop"), ("red", "blog")}
    assert seen(add_account(cluster, "rita", grant("viewer", "red"))) == red
    assert seen(add_account(cluster, "ci", grant("deployer", "red", "blog"))) == {("red", "blog")}
    assert seen(add_account(cluster, "dora", grant("admin", "default"))) == {("default", "shop")}
    assert seen(add_account(cluster, "vera", grant("viewer"))) == {("default", "shop"), ("cluster", "")}
    assert seen(cluster, "--tenant", "red") == red
    assert "service shop/web created by local/root: 1 replica\n" in cluster.fairway("events").stdout


@pytest.mark.usefixtures("voters")
def test_events_and_history_name_the_actor_on_every_voter(cluster: Cluster, image: None) -> None:
    anna, ci = add_account(cluster, "anna", grant("developer")), add_account(cluster, "ci", grant("deployer"))
    anna.deploy(APP.format(name="shop"))
    ci.deploy(APP.format(name="shop").replace("hunter2", "hunter3"))
    cluster.fairway("service", "rollback", "shop/web")
    cluster.fairway("raft", "transfer")
    actors = ["user/anna", "user/ci", "local/root"]
    assert [each["actor"] for each in cluster.json("service", "history", "shop/web")] == actors
    assert all(actor in cluster.fairway("service", "history", "shop/web").stdout for actor in actors)
    events = lines_of(add_account(cluster, "vera", grant("viewer")), "events", "--app", "shop")
    changes = (each for each in events if each["kind"] == "service" and each["action"] in ("created", "updated"))
    assert [each["actor"] for each in changes] == actors
    assert not any(each.get("actor") for each in events if each["kind"] == "task")
    assert "hunter" not in str(events)


BOX = """
name: shop
services:
  box: {image: static-web:1, command: [sh, -c, "echo %s; sleep 1000"], stop_grace_period: 1s}
"""


def test_logs_of_tenants_with_the_same_names_stay_apart(cluster: Cluster, image: None) -> None:
    add_tenant(cluster, "red")
    cluster.fairway("image", "load", str(cluster.folder / "image.tar"), "--tenant", "red")
    rita = add_account(cluster, "rita", grant("developer", "red"))
    cluster.deploy(BOX % "plain-one")
    rita.deploy(BOX % "red-one")
    followers = [cluster.start("logs", "-f", name, "--context", "rita") for name in ("shop", "box", "shop/box.1")]
    cluster.sleep(1)
    cluster.deploy(BOX % "plain-two")
    rita.deploy(BOX % "red-two")
    cluster.sleep(2)
    for shown in (*(each.stdout for each in followers), rita.fairway("logs", "shop").stdout):
        assert (shown.count("red-one"), shown.count("red-two"), "plain" in shown) == (1, 1, False)
    for follower in followers:
        follower.interrupt()
    others = [task.meta.id for task in cluster.store.table(Task) if task.meta.tenant == "default"]
    assert len(others) == 2  # one has ended
    for name in (*others, others[0][:8]):
        assert "there is no task or service" in rita.fairway("logs", name, ok=False).stderr
    assert "red" not in cluster.fairway("logs", "shop").stdout
    assert "in several tenants" in cluster.fairway("logs", "shop", "--tenant", "*", ok=False).stderr
