"""A grant limits its apps to previews, domains and their own names."""

from __future__ import annotations

from typing import Any

import pytest

from daemon.access.rights import Rights, _common, behalf_of
from daemon.node.ids import new_id
from proto.accounts_pb2 import ROLE_DEPLOYER, Grant
from proto.objects_pb2 import App, Meta, Service
from proto.oidc_pb2 import OidcProvider
from proto.releases_pb2 import Release
from proto.rules.levels import ORDER_LEVEL
from tests.simulated.access.accounts import Holder, add_account, grant, put
from tests.simulated.releases.apps import compose, service, variables
from tests.simulated.releases.checkouts import Checkout, FakeBuilder
from tests.simulated.world.cluster import Cluster

PATTERN = ("--role", "deployer", "--tenant", "default", "--app", "shop-pr-*")
LIMITS = ("--previews", "--domain", "*.Preview.test", "--use", "image/static-web:1")
NAMED = ("--name", "shop-pr-7", "--detach")
PREVIEW = (*NAMED, "--expires", "1h")
GENERATED = {"x-fairway": {"generate": True}}
PARTS = {"secret": GENERATED, "config": {"content": "x"}, "volume": {}, "network": {}}


def granted(cluster: Cluster, *options: str) -> Holder:
    holder = add_account(cluster, "ci")
    cluster.fairway("auth", "grant", "ci", *PATTERN, *options)
    return holder


def routed(**route: Any) -> str:
    return compose({"web": service(1, **{"x-fairway": {"http": {"port": 8000, "routes": [route]}}})})


def using(kind: str, **part: Any) -> str:
    mounts = {f"{kind}s": ["key:/data" if kind == "volume" else "key"]}
    return compose({"web": service(1, **mounts)}, **{f"{kind}s": {"key": part}})


def test_a_grant_for_previews_makes_only_small_previews_in_its_domain(cluster: Cluster) -> None:
    ci, good = granted(cluster, *LIMITS), routed(hosts="7.preview.test")
    cluster.fairway("auth", "grant", "ci", *PATTERN)  # keeps the limits
    assert "with --expires" in ci.deploy(good, *NAMED, ok=False).stderr
    assert "only in preview.test" in ci.deploy(routed(hosts="shop.test", path="/login"), *PREVIEW, ok=False).stderr
    ci.deploy(good, *PREVIEW)
    assert "at most 100 tasks" in ci.fairway("scale", "shop-pr-7/web=101", ok=False).stderr
    assert "only previews; routes in preview.test" in ci.fairway("auth", "whoami").stdout
    ci.fairway("auth", "can-i", "deploy", "shop-pr-7")
    ci.fairway("rm", "shop-pr-7", "--volumes")
    cluster.deploy(compose({"web": service(1)}), "--name", "shop-pr-old")
    assert "only previews" in ci.fairway("rm", "shop-pr-old", ok=False).stderr
    assert ci.fairway("auth", "can-i", "deploy", "shop-pr-old", ok=False).returncode == 1
    assert "may read apps that are not previews" in cluster.fairway("doctor", ok=False).stdout


def test_a_route_outside_the_domains_may_stay_but_not_return(cluster: Cluster) -> None:
    ci = granted(cluster, "--domain", "preview.test")
    cluster.deploy(routed(hosts="shop.test"), *NAMED[:2])
    ci.fairway("scale", "shop-pr-7/web=2")
    ci.deploy(routed(hosts="7.preview.test"), *NAMED[:2])
    assert "only in preview.test" in ci.fairway("rollback", "shop-pr-7", "--to", "1", ok=False).stderr
    assert "give each route `hosts`" in ci.deploy(routed(path="/"), *NAMED, ok=False).stderr


def test_a_preview_builds_its_image_and_cannot_run_productions(cluster: Cluster, builder: FakeBuilder) -> None:
    checkout = Checkout(cluster)
    checkout.deploy()
    ci = granted(cluster, *LIMITS, "--registry", "private.test/shop")
    assert "may not use image" in ci.deploy(compose({"web": {"image": "shop-app"}}), *PREVIEW, ok=False).stderr
    assert "shop-app" not in ci.fairway("image", "ls").stdout
    checkout.switch("branch")
    checkout.fairway("plan", "--name", "shop-pr-7", "--expires", "1h", "--context", "ci")
    checkout.deploy("--build", "--name", "shop-pr-7", "--expires", "1h", "--context", "ci")
    assert builder.running(cluster, "shop-pr-7/web") == ["branch"]


def test_a_tag_does_not_take_an_apps_image_for_the_tenants(cluster: Cluster, builder: FakeBuilder) -> None:
    Checkout(cluster).deploy()
    add_account(cluster, "ci", grant("deployer", "default", "blog")).fairway("image", "tag", "static-web:1", "shop-app")
    assert "by its digest" in cluster.fairway("image", "tag", "shop-app", "shop-app:good", ok=False).stderr


@pytest.mark.parametrize("kind", PARTS)
def test_a_fixed_name_must_be_granted(cluster: Cluster, kind: str) -> None:
    ci, text = granted(cluster, "--domain", "preview.test"), using(kind, name="session-key", **PARTS[kind])
    assert f"--use {kind}/session-key" in ci.deploy(text, *NAMED, ok=False).stderr
    cluster.fairway("auth", "grant", "ci", *PATTERN, "--use", f"{kind}/session-key")
    ci.deploy(text, *NAMED)
    assert "belongs to app shop-pr-7" in cluster.deploy(using(kind, name="session-key", external=True), "-d").stderr


def test_an_older_grant_keeps_its_rights_and_doctor_names_it(cluster: Cluster) -> None:
    ci = add_account(cluster, "ci", grant("deployer", "default", "shop-pr-*"))
    cluster.deploy(compose({"web": service(1)}))
    assert "may not name a secret" in ci.deploy(using("secret", name="shop_key", **GENERATED), *NAMED, ok=False).stderr
    ci.deploy(text := using("secret", name="session-key", **GENERATED), *NAMED)
    assert "remove it from that app" in cluster.deploy(text, ok=False).stderr
    assert cluster.fairway("doctor", ok=False).stdout.count("user/ci (shop-pr-*) may") == 3
    cluster.fairway("rm", "shop-pr-7", "--volumes")
    cluster.fairway("auth", "grant", "ci", *PATTERN, *LIMITS)
    cluster.wait_stored(lambda: len(cluster.store.table(App)) == 1, "the app is gone")
    assert "user/ci" not in cluster.fairway("doctor", ok=False).stdout


@pytest.mark.parametrize(("by_rollback", "path"), [(False, "/login"), (False, "/"), (True, "/")])
def test_production_takes_its_domain_from_a_preview_that_came_first(
    cluster: Cluster, by_rollback: bool, path: str
) -> None:
    def hosts_of_preview() -> list[str]:
        return [host for route in cluster.service("shop-pr-7/web").spec.http.routes for host in route.hosts]

    if by_rollback:
        cluster.deploy(routed(hosts="www.shop.test"))
        cluster.deploy(routed(hosts="old.shop.test"))
    ci = granted(cluster)
    ci.deploy(routed(hosts=["www.shop.test", "7.preview.test"], path=path), *PREVIEW)
    limited = add_account(cluster, "shop", grant("deployer", "default", "shop"))
    assert "may deploy both apps" in limited.deploy(routed(hosts="www.shop.test"), ok=False).stderr
    assert len(hosts_of_preview()) == 2
    done = cluster.fairway("rollback", "shop") if by_rollback else cluster.deploy(routed(hosts="www.shop.test"))
    assert hosts_of_preview() == ["7.preview.test"]
    recorded = max((each for each in cluster.store.table(Release) if each.app == "shop"), key=lambda each: each.number)
    assert recorded.services["web"].service_id == cluster.service("shop/web").meta.id
    assert "the preview shop-pr-7 no longer answers for www.shop.test" in done.stderr
    assert ci.deploy(routed(hosts="www.shop.test", path="/login"), *PREVIEW, ok=False).returncode == 1


def with_password(**secret: Any) -> str:
    web = service(1, volumes=["data:/data"], **{"x-fairway": {"secret_environment": {"KEY": "password"}}})
    return compose({"web": web}, secrets={"password": secret}, volumes={"data": {}})


def test_a_restore_keeps_a_password_whose_name_another_app_has_taken(cluster: Cluster) -> None:
    ci, wiki = granted(cluster), (with_password(**GENERATED), "--name", "wiki")
    cluster.deploy(*wiki)
    password = variables(cluster, "wiki/web")[0]["KEY"]
    cluster.fairway("rm", "wiki", "--volumes")
    cluster.wait_stored(lambda: not len(cluster.store.table(App)), "the app is gone")
    ci.deploy(with_password(name="wiki_password", **GENERATED), *NAMED[:2])
    restore = ("trash", "restore", cluster.json("trash", "ls")[0]["id"])
    assert "another app has taken that name" in cluster.fairway(*restore, ok=False).stderr
    cluster.fairway("rm", "shop-pr-7", "--volumes")
    cluster.wait_stored(lambda: not len(cluster.store.table(App)), "the name is free")
    cluster.fairway(*restore)
    cluster.deploy(*wiki)
    assert variables(cluster, "wiki/web")[0]["KEY"] == password


def test_a_rotation_leaves_out_the_former_owner_of_the_name(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OLD_KEY", "old")
    services = {"web": service(1, **{"x-fairway": {"secret_environment": {"KEY": "key"}}})}
    cluster.deploy(compose(services, secrets={"key": {"name": "shop_key", "environment": "OLD_KEY"}}), "--name", "blog")
    cluster.deploy(compose({"other": service(2)}), "--name", "blog")
    cluster.wait_stored(lambda: len(cluster.store.table(Service)) == 1, "the name is free")
    cluster.deploy(compose(services, secrets={"key": GENERATED}))
    cluster.fairway("rollback", "blog", "--to", "1")
    cluster.fairway("secret", "rotate", "shop_key", "-", stdin="new")
    assert [variables(cluster, f"{app}/web")[0]["KEY"] for app in ("shop", "blog")] == ["new", "old"]
    former = add_account(cluster, "ci", grant("deployer", "default", "blog"))
    text = with_password(name="shop_key", external=True)
    assert "not granted" in former.deploy(text, "--name", "blog", ok=False).stderr


@pytest.mark.parametrize("module", ["connection.cluster", "daemon.state.level"])
def test_limits_are_stored_or_refused(cluster: Cluster, monkeypatch: pytest.MonkeyPatch, module: str) -> None:
    put(cluster, OidcProvider(meta=Meta(id=new_id(), name="corp"), kind=OidcProvider.KIND_LOGIN))
    commands = ["token create ci", "invite anna", "grant ci", "rule create devs --provider corp --group devs"]
    for command in commands:
        with monkeypatch.context() as older:
            older.setattr(f"{module}.feature_level_of", lambda *_: ORDER_LEVEL - 1)
            assert "feature level 16" in cluster.fairway("auth", *command.split(), *PATTERN, *LIMITS, ok=False).stderr
        done = cluster.fairway("auth", *command.split(), *PATTERN, *LIMITS)
        assert "only previews; routes in preview.test" in done.stdout + done.stderr
    for wrong, why in (("", "not a domain"), ("a.test", "need --app")):
        assert why in cluster.fairway("auth", "grant", "ci", *PATTERN[:4], "--domain", wrong, ok=False).stderr


def test_limits_hold_in_another_region() -> None:
    def limited(*domains: str, **more: Any) -> Grant:
        return Grant(role=ROLE_DEPLOYER, tenant="default", app="shop", domains=domains, **more)

    narrow = limited("a.test", previews=True)
    assert not behalf_of("token/ci", [narrow]).grants  # all that an older region reads
    for wide in (grant("admin"), limited(), limited("test")):
        assert [*_common([wide], [narrow]), *_common([narrow], [wide])] == [narrow, narrow]
        assert Rights("", (wide,)).covers(narrow) and not Rights("", (narrow,)).covers(wide)
    assert not list(_common([limited("b.test")], [narrow]))
    own, all_of_acme, other = (
        limited(previews=True, registries=[f"a.test/{path}"]) for path in ("acme/shop", "acme", "b")
    )
    assert [*_common([all_of_acme], [own]), *_common([limited()], [own]), *_common([other], [own])] == [own, own]
    assert Rights("", (all_of_acme,)).covers(own) and not Rights("", (own,)).covers(limited(previews=True))
