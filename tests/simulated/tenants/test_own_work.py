"""What a tenant's people may do with the grant that they have, and an app that moves into their tenant."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from proto import objects_pb2 as objects
from proto.data_backups_pb2 import BackupTarget
from tests.simulated.access.accounts import add_account, add_tenant, grant, put
from tests.simulated.access.images import load
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.regions import World

HOOK = ("--url", "https://chat.invalid/", "--event", "alert")
WIKI = """name: wiki
services:
  web: {image: "static-web:1", volumes: ["data:/data"]}
volumes: {data: {}}
"""


def test_a_developer_sees_the_names_of_the_tenant_s_targets(cluster: Cluster) -> None:
    add_tenant(cluster, "red")
    for number, (name, tenant) in enumerate((("ours", "red"), ("theirs", "default"))):
        meta = objects.Meta(id=str(number) * 26, name=name)
        put(cluster, BackupTarget(meta=meta, location="s3:secret.invalid/bucket", tenants=[tenant]))
    said = add_account(cluster, "anna", grant("developer", "red")).fairway("backup", "target", "ls").stdout
    assert said.split() == ["TARGET", "TENANTS", "ours", "red"]


@pytest.mark.usefixtures("receivers")
def test_a_webhook_for_an_app_belongs_to_that_app(cluster: Cluster) -> None:
    add_tenant(cluster, "red")
    anna = add_account(cluster, "anna", grant("developer", "red", "web"))
    bob = add_account(cluster, "bob", grant("developer", "red", "db"))
    anna.fairway("webhook", "create", "mine", "--app", "web", *HOOK)
    assert anna.fairway("webhook", "create", "wide", *HOOK, ok=False).returncode
    assert anna.fairway("webhook", "create", "spy", "--app", "db", *HOOK, ok=False).returncode
    assert bob.json("webhook", "ls") == [] and bob.fairway("webhook", "rm", "mine", ok=False).returncode
    anna.fairway("webhook", "rm", "mine")


def test_the_other_region_checks_the_name_of_the_tenant(make_world: Callable[..., World]) -> None:
    world = make_world(eu=1, us=1)
    world.pair_all()
    world["us"].fairway("tenant", "create", "red")
    said = world["eu"].fairway("logs", "wiki", "--tenant", "red", "--regions", "us", ok=False).stderr
    assert "there is no tenant" not in said and "wiki" in said


def test_an_admin_is_warned_when_the_data_of_an_app_stay_in_the_default_tenant(cluster: Cluster) -> None:
    cluster.load_image()
    cluster.deploy(WIKI)
    cluster.fairway("tenant", "create", "docs")
    anna = add_account(cluster, "anna", grant("developer", "docs"))
    idle = WIKI.replace('"static-web:1"', '"web:1", pull_policy: never')
    load(anna, "1")
    (file := cluster.folder / "wiki.yaml").write_text(idle)
    to_admin, to_anna = cluster.fairway("plan", str(file), "--tenant", "docs"), anna.fairway("plan", str(file))
    assert "tenant default has data in volume wiki/data" in to_admin.stdout + to_admin.stderr
    assert "tenant default" not in to_anna.stdout + to_anna.stderr
