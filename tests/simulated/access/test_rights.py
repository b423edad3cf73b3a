"""Callers with limited rights, through the command line."""

from __future__ import annotations

from proto import objects_pb2 as objects
from tests.simulated.access.accounts import add_account, add_tenant, grant
from tests.simulated.world.cluster import Cluster

APP = """
name: {name}
services:
  web:
    image: static-web:1
    environment: {{PASSWORD: hunter2}}
    command: [sh, -c, "echo hunter2; sleep infinity"]
    healthcheck: {{test: [CMD, echo, hunter2]}}
    post_start: [{{command: [echo, hunter2]}}]
    volumes: [data:/data]
volumes: {{data: {{}}}}
"""


def test_a_token_for_one_app_reaches_no_other(cluster: Cluster, image: None) -> None:
    cluster.deploy(APP.format(name="blog"))
    ci = add_account(cluster, "ci", grant("deployer", "default", "shop"))
    ci.deploy(APP.format(name="shop"))
    assert ci.fairway("ls", "-q").stdout.split() == ["shop"]
    ci.fairway("restart", "web")
    for refused in (ci.deploy(APP.format(name="blog"), ok=False), ci.fairway("scale", "blog/web=0", ok=False)):
        assert "`fairway auth grant ci --role deployer --tenant default" in refused.stderr
    assert "lacks the right 'manage'" in ci.fairway("rm", "shop", "--volumes", "--yes", ok=False).stderr
    assert len(cluster.serving("blog/web")) == len(cluster.serving("shop/web")) == 1


def test_a_viewer_sees_no_values_and_changes_nothing(cluster: Cluster, image: None) -> None:
    cluster.deploy(APP.format(name="shop"))
    viewer = add_account(cluster, "vera", grant("viewer"))
    shown = viewer.fairway("inspect", "shop/web").stdout
    assert "PASSWORD" in shown
    assert "hunter2" not in shown + viewer.fairway("ps", "-o", "json").stdout
    assert "lacks the right 'deploy'" in viewer.fairway("top", "web", ok=False).stderr
    assert "lacks the right 'deploy'" in viewer.fairway("scale", "web=0", ok=False).stderr


def test_an_admin_reaches_an_isolated_tenant_only_by_naming_it(cluster: Cluster, image: None) -> None:
    add_tenant(cluster, "red")
    cluster.deploy(APP.format(name="shop"), "--tenant", "red", "--detach", "--pull", "never")
    assert "there is no app 'shop'" in cluster.fairway("rm", "shop", ok=False).stderr
    assert "there is no tenant 'read'" in cluster.fairway("ls", "--tenant", "read", ok=False).stderr
    assert [app.meta.tenant for app in cluster.store.table(objects.App)] == ["red"]
    cluster.fairway("rm", "shop", "--tenant", "red")
