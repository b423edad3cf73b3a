"""Who sees which events."""

from __future__ import annotations

import json
from typing import Any

from tests.simulated.access.accounts import add_account, add_tenant, grant
from tests.simulated.world.cluster import Cluster

APP = "name: {name}\nservices: {{web: {{image: static-web:1}}}}"
IN_RED = ("--tenant", "red", "--detach", "--pull", "never")


def events_of(caller: Any, *arguments: str) -> list[dict[str, Any]]:
    return [json.loads(line) for line in caller.fairway("events", "-o", "json", *arguments).stdout.splitlines()]


def test_a_caller_sees_the_events_of_its_tenant_or_app(cluster: Cluster, image: None) -> None:
    add_tenant(cluster, "red")
    cluster.deploy(APP.format(name="shop"))
    cluster.deploy(APP.format(name="shop"), *IN_RED)
    cluster.deploy(APP.format(name="blog"), *IN_RED)

    def seen(caller: Any, *arguments: str) -> set[tuple[str, str]]:
        shown = (each for each in events_of(caller, *arguments) if each["kind"] in ("node", "service"))
        return {(each["tenant"], each["app"]) if each["app"] else ("cluster", "") for each in shown}

    red = {("red", "shop"), ("red", "blog")}
    assert seen(add_account(cluster, "rita", grant("viewer", "red"))) == red
    assert seen(add_account(cluster, "ci", grant("deployer", "red", "blog"))) == {("red", "blog")}
    assert seen(add_account(cluster, "dora", grant("admin", "default"))) == {("default", "shop")}
    assert seen(add_account(cluster, "vera", grant("viewer"))) == {("default", "shop"), ("cluster", "")}
    assert seen(cluster, "--tenant", "red") == red
    assert "service shop/web created: 1 replica\n" in cluster.fairway("events").stdout
