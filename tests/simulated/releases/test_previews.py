"""Previews expire with all that they have, and cannot touch other apps."""

from __future__ import annotations

import json
from typing import Any

import pytest

from cli import questions
from proto import objects_pb2 as objects
from proto.releases_pb2 import Release
from tests.simulated.access.accounts import add_account, grant
from tests.simulated.releases.apps import compose, service
from tests.simulated.releases.checkouts import COMPOSE, Checkout, FakeBuilder
from tests.simulated.world.cluster import Cluster

WITH_DATA = f"""{COMPOSE}    volumes: [data:/data, ./version:/version:ro]
    secrets: [key]
volumes: {{data: {{}}}}
secrets: {{key: {{x-fairway: {{generate: true}}}}}}
"""
PREVIEW = ("--name", "shop-pr-7", "--expires", "5m")
KINDS = (objects.Service, objects.Volume, objects.Network, objects.TaskFile, objects.Image, Release)


def left_of(cluster: Cluster, app: str) -> list[str]:
    """Returns the kinds of which the app has objects outside the trash."""

    def is_left(stored: Any) -> bool:
        return stored.app == app and not (
            getattr(stored, "kept_until_unix_ms", 0) or getattr(stored, "in_trash", False)
        )

    found = [kind.__name__ for kind in KINDS if any(map(is_left, cluster.store.table(kind)))]
    return found + ["App"] * any(each.meta.name == app for each in cluster.store.table(objects.App))


def test_a_preview_goes_with_all_it_has_unless_it_is_deployed_again(cluster: Cluster, builder: FakeBuilder) -> None:
    checkout = Checkout(cluster, compose=WITH_DATA)
    checkout.deploy()
    checkout.switch("branch")
    assert "it expires with its volumes at" in checkout.deploy(*PREVIEW).stdout
    assert len(left_of(cluster, "shop-pr-7")) == len(KINDS) + 1
    production = left_of(cluster, "shop")
    cluster.simulation.sleep(200)
    checkout.deploy(*PREVIEW[:2])
    assert "Expires:  in 4m" in cluster.fairway("show", "shop-pr-7").stdout
    assert cluster.wait_stored(lambda: not left_of(cluster, "shop-pr-7"), "it has expired", 400) > 290
    assert (left_of(cluster, "shop"), builder.running(cluster)) == (production, ["main"])
    assert cluster.fairway("events").stdout.count("the preview is removed") == 1


@pytest.mark.usefixtures("builder")
def test_the_volumes_of_a_removed_preview_expire_too(cluster: Cluster) -> None:
    Checkout(cluster, compose=WITH_DATA).deploy(*PREVIEW)
    cluster.fairway("rm", "shop-pr-7")
    cluster.simulation.sleep(60)
    assert "Volume" in left_of(cluster, "shop-pr-7")
    cluster.wait_stored(lambda: not left_of(cluster, "shop-pr-7"), "it has expired", 400)


@pytest.mark.parametrize("days", [7, -7])
def test_a_jump_of_the_clock_does_not_change_when_a_preview_expires(cluster: Cluster, days: int) -> None:
    cluster.deploy(compose({"web": service(1, volumes=["data:/data"])}, volumes={"data": {}}), *PREVIEW)
    cluster.simulation.sleep(60)
    cluster.leader().jump_clock(days * 86_400)
    assert cluster.wait_stored(lambda: not left_of(cluster, "shop-pr-7"), "it has expired", 400) > 220


def test_a_preview_that_a_new_leader_finds_overdue_can_still_be_renewed(cluster: Cluster) -> None:
    cluster.deploy(compose({"web": service(1, volumes=["data:/data"])}, volumes={"data": {}}), *PREVIEW)
    (host,) = cluster.hosts
    host.cut_power()
    cluster.simulation.sleep(400)
    cluster.make_whole()
    cluster.poll(lambda: "Expires:  overdue" in cluster.fairway("show", "shop-pr-7", ok=False).stdout, "it says so")
    assert cluster.wait_stored(lambda: not left_of(cluster, "shop-pr-7"), "it has expired", 400) > 220


def test_an_app_or_its_volumes_never_become_a_preview(cluster: Cluster) -> None:
    text = compose({"web": service(1, volumes=["data:/data"])}, volumes={"data": {}})
    cluster.deploy(text)
    assert "--expires would delete its data" in cluster.deploy(text, "--expires", "1h", ok=False).stderr
    cluster.fairway("rm", "shop")
    cluster.wait_stored(lambda: "App" not in left_of(cluster, "shop"), "it is gone")
    assert "there are volumes of an app shop" in cluster.deploy(text, "--expires", "1h", ok=False).stderr
    for empty in ("", "3"):
        assert cluster.deploy(text, "--name", "new", "--expires", empty, ok=False).returncode == 2


def test_a_preview_shares_nothing(cluster: Cluster) -> None:
    def routed(host: str) -> dict[str, Any]:
        return {"x-fairway": {"http": {"port": 8000, "routes": [{"hosts": host, "path": "/admin"}]}}}

    mounted = {"volumes": ["data:/data"]}
    cluster.deploy(compose({"web": service(1, **mounted, **routed("shop.test"))}, volumes={"data": {}}), "--detach")
    generated = {"key": {"x-fairway": {"generate": True}}}
    own = compose({"web": service(1, secrets=["key"], **mounted)}, volumes={"data": {}}, secrets=generated)
    cluster.deploy(own, *PREVIEW)
    cases = {
        "volume data is external": (mounted, {"volumes": {"data": {"external": True, "name": "shop_data"}}}),
        "volume data has a fixed name": (mounted, {"volumes": {"data": {"name": "photos"}}}),
        "volume data is backed up": (
            mounted,
            {"volumes": {"data": {"x-fairway": {"backup": {"schedule": "@daily", "to": "s3"}}}}},
        ),
        "network default is external": ({}, {"networks": {"default": {"external": True, "name": "shop_default"}}}),
        "uses the external secret db": ({"secrets": ["db"]}, {"secrets": {"db": {"external": True}}}),
        "which has a fixed name": ({"configs": ["c"]}, {"configs": {"c": {"content": "x", "name": "site"}}}),
        "publishes port 5432": ({"ports": ["5432:5432"]}, {}),
        "writes to /srv/uploads": ({"volumes": ["/srv/uploads:/uploads"]}, {}),
        "has a route for shop.test, as another app does": (routed("shop.test"), {}),
        "more than its own host names": (routed("*.shop.test"), {}),
    }
    for problem, (keys, top) in cases.items():
        for options in (PREVIEW[:2], ("--name", "shop-pr-8", "--expires", "1h")):
            assert problem in cluster.deploy(compose({"web": service(1, **keys)}, **top), *options, ok=False).stderr
    borrowing = compose({"web": service(1, **mounted)}, volumes={"data": {"external": True, "name": "shop-pr-7_data"}})
    assert "which is a preview" in cluster.deploy(borrowing, "--name", "other", ok=False).stderr
    external = {"key": {"external": True, "name": "shop-pr-7_key"}}
    borrowing = compose({"web": service(1, secrets=["key"])}, secrets=external)
    assert "which is a preview" in cluster.deploy(borrowing, "--name", "other", ok=False).stderr


def test_a_preview_is_not_taken_for_a_renamed_app(cluster: Cluster) -> None:
    checkout = Checkout(cluster, compose=compose({"web": service(1, volumes=["data:/data"])}, volumes={"data": {}}))
    for options in (PREVIEW, (), ("--name", "shop-pr-8", "--expires", "1h")):
        assert "warning" not in checkout.deploy(*options).stderr
    assert "warning" not in checkout.deploy("--name", "copy", "--from-release", "shop").stderr


def test_a_grant_for_a_pattern_covers_previews_and_nothing_else(cluster: Cluster, builder: FakeBuilder) -> None:
    checkout = Checkout(cluster, compose=WITH_DATA)
    checkout.deploy()
    ci = add_account(cluster, "ci", grant("viewer", "default", "other"))
    cluster.fairway("auth", "grant", "ci", "--role", "deployer", "--tenant", "default", "--app", "shop-pr-*")
    checkout.switch("branch")
    checkout.deploy("--build", *PREVIEW, "--context", "ci")
    assert builder.running(cluster, "shop-pr-7/web") == ["branch"]
    assert [each["app"]["meta"]["name"] for each in ci.json("ls")] == ["shop-pr-7"]
    assert "shop-pr-7" in ci.fairway("events").stdout
    for name in ("shop", "shop-pr", "shop-production"):
        assert "lacks the right" in checkout.deploy("--build", "--name", name, "--context", "ci", ok=False).stderr
    assert ci.fairway("rm", "shop", "--volumes", ok=False).returncode
    ci.fairway("rm", "shop-pr-7", "--volumes")
    cluster.wait_stored(lambda: not left_of(cluster, "shop-pr-7"), "it is gone")
    assert "lacks the right" not in ci.fairway("rm", "shop-pr-7", "--volumes", ok=False).stderr
    assert builder.running(cluster) == ["main"]


@pytest.mark.parametrize("status", [404, 403])
def test_a_token_for_previews_takes_names_below_a_wildcard_that_serves_nothing(cluster: Cluster, status: int) -> None:
    def routed(**route: Any) -> str:
        return compose({"web": service(1, **{"x-fairway": {"http": {"port": 8000, "routes": [route]}}})})

    cluster.deploy(routed(hosts="*.preview.test", respond={"status": status}), "--detach")
    add_account(cluster, "ci", grant("viewer", "default", "other"))
    cluster.fairway("auth", "grant", "ci", "--role", "deployer", "--tenant", "default", "--app", "shop-pr-*")
    done = cluster.deploy(routed(hosts="pr-7.preview.test"), *PREVIEW, "--detach", "--context", "ci", ok=False)
    assert (done.returncode, "another app serves" in done.stderr) == ((0, False) if status == 404 else (1, True))


@pytest.mark.parametrize("command", ["down", "rm"])
def test_a_terminal_is_asked_before_volumes_go(cluster: Cluster, monkeypatch: pytest.MonkeyPatch, command: str) -> None:
    cluster.deploy(compose({"web": service(1, volumes=["data:/data"])}, volumes={"data": {}}))
    monkeypatch.setattr(questions, "has_terminal", lambda: True)
    arguments = (command, "shop" if command == "rm" else str(cluster.folder / "compose.yaml"), "-v")
    declined = cluster.fairway(*arguments, stdin="\n", ok=False)
    assert (
        declined.returncode == 1 and "This moves 1 volume with all data to the trash:\n  shop/data\n" in declined.stderr
    )
    assert not cluster.service("shop/web").removing
    cluster.fairway(*arguments, stdin="y\n")
    cluster.wait_stored(lambda: not left_of(cluster, "shop"), "it is gone")


def test_a_preview_says_that_it_has_https_from_a_wildcard_and_when_it_loses_it(cluster: Cluster) -> None:
    def routed(**route: Any) -> str:
        return compose({"web": service(1, **{"x-fairway": {"http": {"port": 8000, "routes": [route]}}})})

    cluster.deploy(routed(hosts="*.preview.test", tls="cluster", respond={"status": 404}), "--detach")
    done = cluster.deploy(routed(hosts=["pr-7.preview.test", "api.pr-7.preview.test"]), *PREVIEW, "-d", "-o", "json")
    assert json.loads(done.stdout)["urls"] == ["https://pr-7.preview.test", "http://api.pr-7.preview.test"]
    assert "will lose HTTPS: pr-7.preview.test\n" in cluster.fairway("rm", "shop").stderr
