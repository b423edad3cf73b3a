"""Pulls and registry logins of tenants."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from proto import objects_pb2 as objects
from runtime.images.manifests import digest_of
from tests.simulated.access.accounts import Holder, add_account, grant
from tests.simulated.access.images import Registries, Registry, compose, deployed, load, member, names, refusal
from tests.simulated.world.cluster import Cluster

PRIVATE = "private.example/team/web:1"


@pytest.fixture
def cluster(single: Cluster) -> Cluster:
    return single


@pytest.fixture
def registries(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Registries:
    return Registries(tmp_path, monkeypatch)


@pytest.fixture
def private(registries: Registries) -> Registry:
    registry = registries.add("private.example", "private")
    registry.password = "s3cret"
    return registry


def log_in(who: Holder) -> None:
    who.fairway("registry", "login", "private.example", "--user", "ana", "--password-stdin", stdin="s3cret")


def test_a_private_image_is_not_given_to_a_tenant_without_a_login(cluster: Cluster, private: Registry) -> None:
    red, blue, admin = member(cluster, "red"), member(cluster, "blue"), add_account(cluster, "ada", grant("admin"))
    for who in (red, admin):
        log_in(who)
        assert deployed(who, image=PRIVATE, more="") == private.digest
    for name in (PRIVATE, f"private.example/team/web@{private.digest}"):
        assert "does not let strangers read" in refusal(blue, "image", "pull", name)
    assert blue.json("registry", "ls") == []
    assert "no credentials" in refusal(blue, "registry", "logout", "private.example")

    blue.deploy(compose(image=PRIVATE, more=""), "--detach")
    private.requests.clear()
    cluster.simulation.wait(lambda: private.requests, "the leader tries to pull", 30)
    assert names(blue) == []
    log_in(blue)
    cluster.wait_stored(lambda: len(cluster.store.table(objects.Image)) == 3, "the leader pulls it for blue", 10)


@pytest.mark.parametrize("lacks", ["configuration", "layer", "the layer behind its diff ID"])
def test_a_manifest_gets_nothing_that_its_registry_does_not_deliver(
    cluster: Cluster, registries: Registries, private: Registry, lacks: str
) -> None:
    red, blue = member(cluster, "red"), member(cluster, "blue")
    log_in(red)
    deployed(red, image=PRIVATE, more="")
    other = registries.add("other.example", "private")
    if lacks == "configuration":
        del other.blobs[other.manifest["config"]["digest"]]
    elif lacks == "layer":
        del other.blobs[other.manifest["layers"][0]["digest"]]
    else:
        own = registries.add("own.example", "own")
        blue.fairway("image", "pull", "own.example/web")
        other.blobs |= own.blobs
        other.document = json.dumps({**other.manifest, "layers": own.manifest["layers"]}).encode()
        other.digest = digest_of(other.document)
    said = refusal(blue, "image", "pull", "other.example/web")
    assert ("does not unpack to" if "diff" in lacks else "has no web") in said


def test_a_stalled_registry_holds_up_only_its_own_tenant(cluster: Cluster, registries: Registries) -> None:
    red, blue = member(cluster, "red"), member(cluster, "blue")
    slow, quick = registries.add("slow.example"), registries.add("quick.example")
    slow.stalls = True
    for app in "abc":
        red.deploy(compose(app, f"slow.example/{app}", ""), "--detach")
    cluster.simulation.wait(lambda: any("/blobs/" in each.url.path for each in slow.requests), "red's pull stalls", 30)
    blue.deploy(compose("shop", "quick.example/web", ""), "--detach")
    cluster.wait_stored(lambda: cluster.serving("shop/web"), "the leader has pulled the same layers for blue", 15)
    assert blue.json("image", "pull", "quick.example/other")[0]["manifest_digest"] == quick.digest


def test_a_pull_for_one_app_leaves_the_others_their_image(cluster: Cluster, registries: Registries) -> None:
    red, shop = member(cluster, "red"), add_account(cluster, "ci", grant("deployer", "red", "shop"))
    name, always = "hub.example/web", "pull_policy: always"
    first = registries.add("hub.example", "1")
    assert deployed(red, "blog", name, "") == first.digest
    second = registries.add("hub.example", "2")
    assert deployed(shop, "shop", name, always) == second.digest
    assert deployed(red, "blog", name, "") == first.digest
    registries.add("hub.example", "1")
    assert deployed(red, "shop", name, always) == first.digest

    red.deploy(compose("blog", "hub.example/to-be-loaded"), "--detach")
    shop.deploy(compose("shop", "hub.example/to-be-loaded", ""), "--detach")
    cluster.wait_stored(lambda: cluster.service("shop/web").image_digest, "the leader has pulled it for shop", 10)
    assert cluster.service("blog/web").image_digest == ""


def test_only_admins_say_how_a_registry_is_reached(cluster: Cluster, registries: Registries, tmp_path: Path) -> None:
    red = member(cluster, "red")
    (tmp_path / "ca.pem").write_text("-----BEGIN CERTIFICATE-----")
    settings = [["--insecure"], ["--mirror", "m.example"], ["--allow-internal"], ["--ca", str(tmp_path / "ca.pem")]]
    for options in (*settings, ["--credential-helper", "/usr/bin/helper"]):  # to run it would fail the simulation
        assert "lacks the right 'admin'" in refusal(red, "registry", "set", "hub.example", *options)

    mirror = registries.add("m.example")
    cluster.fairway("registry", "set", "hub.example", "--mirror", "m.example")
    assert red.json("image", "pull", "hub.example/web")[0]["manifest_digest"] == mirror.digest
    developer = add_account(cluster, "dora", grant("developer", "default"))
    assert "lacks the right 'admin'" in refusal(developer, "registry", "rm", "hub.example")


def test_a_registry_on_a_host_must_be_listed_by_an_admin(cluster: Cluster, private: Registry) -> None:
    red = member(cluster, "red")
    private.address = cluster.hosts[0].address
    login = ("registry", "login", "private.example", "--user", "ana", "--password-stdin")
    for command in (("image", "pull", PRIVATE), login):
        assert "`fairway registry set private.example --allow-internal`" in refusal(red, *command, stdin="s3cret")
    red.deploy(compose(image=PRIVATE, more=""), "--detach")
    cluster.simulation.sleep(10)
    assert private.requests == []
    cluster.fairway("registry", "set", "private.example", "--allow-internal")
    log_in(red)
    cluster.wait_serving("shop/web", 1)


def test_a_tenant_uses_only_the_registries_that_it_is_limited_to(cluster: Cluster, registries: Registries) -> None:
    red, good, bad = member(cluster, "red"), registries.add("good.example"), registries.add("bad.example", "bad")
    red.fairway("image", "pull", "bad.example/web")
    red.fairway("image", "tag", "bad.example/web", "good.example/acme/renamed")
    load(red, "loaded", "good.example/acme/web")
    cluster.fairway("tenant", "update", "red", "--registry", "good.example/acme")
    only = "may only use images from good.example/acme"
    assert only in refusal(red, "image", "pull", "bad.example/web")
    assert only in refusal(red, "image", "tag", "bad.example/web", "good.example/acme/other")
    for image in ("acme/renamed", "acme/web", f"acme/web@{bad.digest}", "acme-labs/web"):
        assert only in red.deploy(compose(image=f"good.example/{image}", more=""), ok=False).stderr
    assert deployed(red, image="good.example/acme/web", more="pull_policy: always") == good.digest
    init = "x-fairway: {init_tasks: [{image: bad.example/web, command: ['true']}]}"
    assert only in red.deploy(compose(image="good.example/acme/web", more=init), ok=False).stderr


def test_a_pull_beyond_the_quota_downloads_nothing(cluster: Cluster, registries: Registries) -> None:
    red, hub = member(cluster, "red", quota=objects.Quota(image_bytes=1000)), registries.add("hub.example")
    assert "quota" in refusal(red, "image", "pull", "hub.example/web")
    red.deploy(compose(image="hub.example/web", more=""), "--detach")
    cluster.simulation.wait(lambda: len(hub.requests) >= 3, "the leader has tried twice", 60)
    assert not any("/blobs/" in each.url.path for each in hub.requests)


def test_a_pull_that_announces_the_free_disk_space_takes_none_from_others(
    cluster: Cluster, registries: Registries
) -> None:
    red, blue, system = member(cluster, "red"), member(cluster, "blue"), cluster.hosts[0].kernel.system
    slow = registries.add("slow.example")
    room_bytes = (system.disk_bytes * 85 // 100 - system.disk_used_bytes) // 2
    slow.manifest["layers"][0]["size"] = room_bytes - 8192
    slow.document, slow.stalls = json.dumps(slow.manifest).encode(), True
    red.deploy(compose(image="slow.example/web", more=""), "--detach")
    cluster.simulation.wait(lambda: any("/blobs/" in each.url.path for each in slow.requests), "red's pull stalls", 30)
    assert "disk has no room" in refusal(red, "image", "pull", "slow.example/second")
    load(blue, "1")


def test_why_shows_the_answer_of_a_registry_that_refuses_the_pull(cluster: Cluster, private: Registry) -> None:
    cluster.deploy(compose(image=PRIVATE, more=""), "--detach")
    cluster.sleep(10)
    assert "does not let strangers read" in " ".join(cluster.fairway("why", "shop").stdout.split())
    log_in(add_account(cluster, "ada", grant("admin")))
    cluster.wait_serving("shop/web", 1)


def test_a_restored_cluster_pulls_the_digests_that_it_ran(
    cluster: Cluster, registries: Registries, passphrase: str
) -> None:
    def running() -> list[str]:
        return [task.image_digest for task in cluster.serving("shop/web")]

    first = registries.add("public.example", "1")
    cluster.deploy(compose(image="public.example/web:1", more=""))
    second = registries.add("public.example", "2")
    cluster.deploy(compose(image="public.example/web:1", more=""), "--pull", "always")
    backup, old = str(cluster.folder / "backup"), cluster.hosts[0]
    cluster.fairway("backup", "create", backup, "--passphrase-file", passphrase)
    old.cut_power()
    registries.add("public.example", "3").blobs.update(second.blobs)  # the tag has moved, and the first image is gone
    fresh = cluster.new_host()
    cluster.sleep(1)
    cluster.fairway("restore", backup, "--passphrase-file", passphrase, "--yes", host=fresh)
    cluster.sleep(60)
    assert running() == [second.digest]
    assert not any(task.attempt for task in cluster.store.table(objects.Task))
    assert "no host has image" in cluster.fairway("rollback", "shop", host=fresh, ok=False).stderr
    assert running() == [second.digest]
    registries.add("public.example", "3").blobs.update(first.blobs)
    cluster.sleep(120)
    cluster.fairway("rollback", "shop", host=fresh)
    assert running() == [first.digest]
