"""What a tenant keeps in the cluster's state: revisions instead of copies, and a quota."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from daemon.access.redaction import HIDDEN
from daemon.server.api import task_replies
from daemon.server.api.control import views
from daemon.state.stored_bytes import stored_bytes
from proto import objects_pb2 as objects
from proto.audit_pb2 import AuditRecord
from spec.tenants import INITIAL_STORE_BYTES
from tests.simulated.access.accounts import add_account, add_tenant, grant
from tests.simulated.access.images import refusal
from tests.simulated.tenants.teams import app, refused, tasks_of, team
from tests.simulated.world.cluster import Cluster

BIG = "x" * 100_000


def fat(replicas: int, name: str = "fat", value: str = BIG) -> str:
    """A service with 400 kB of environment, whose tasks stay pending."""
    placement = {"constraints": ["node.labels.none==1"]}
    web = {"image": "web:1", "pull_policy": "never", "environment": dict.fromkeys("ABCD", value)}
    return json.dumps(
        {"name": name, "services": {"web": web | {"deploy": {"replicas": replicas, "placement": placement}}}}
    )


def wait_tasks(cluster: Cluster, count: int) -> None:
    cluster.wait(lambda: len(cluster.store.table(objects.Task)) == count, f"{count} tasks")


def test_pending_tasks_of_a_large_service_take_little_room(cluster: Cluster) -> None:
    red = team(cluster, "red")
    red.deploy(fat(150), "-d")
    wait_tasks(cluster, 150)
    assert sum(stored.ByteSize() for _, stored in cluster.store.objects()) < 1_400_000  # service, revision, release
    red.fairway("rm", "fat")
    wait_tasks(cluster, 0)
    assert not len(cluster.store.table(objects.TaskRevision))
    assert "revision" not in cluster.fairway("tenant", "rm", "red").stdout
    assert stored_bytes(cluster.store, "red") == 0


def test_replies_have_whole_specs_and_viewers_no_values(cluster: Cluster) -> None:
    red, viewer = team(cluster, "red"), add_account(cluster, "viewer", grant("viewer", "red"))
    red.deploy(app("scale: 3, environment: {PASSWORD: swordfish}"))
    for who, value in ((viewer, HIDDEN), (red, "swordfish")):
        tasks = who.json("ps") + who.json("inspect", "task", "shop/web.1")
        assert [task["spec"]["container"]["environment"] for task in tasks] == [{"PASSWORD": value}] * 4
        assert not any(task.get("revision_id") for task in tasks)


def test_listings_stay_within_the_size_of_a_message(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    red = team(cluster, "red")
    red.deploy(fat(5, value="x" * 1000), "-d")
    wait_tasks(cluster, 5)
    monkeypatch.setattr(views, "PAGE_BYTES_MAX", 10_000)
    monkeypatch.setattr(task_replies, "MESSAGE_BYTES_MAX", 15_000)
    assert len(red.json("ps", "fat")) == 5
    assert "a reply holds at most" in refusal(red, "inspect", "task", "fat/web")


def test_a_backup_has_the_revisions(cluster: Cluster, tmp_path: Path, passphrase: str) -> None:
    team(cluster, "red").deploy(app("environment: {A: kept}"))
    cluster.fairway("backup", "create", str(tmp_path / "backup"), "--passphrase-file", passphrase)
    cluster.hosts[0].cut_power()
    fresh = cluster.new_host()
    cluster.sleep(1)
    cluster.fairway("restore", str(tmp_path / "backup"), "--passphrase-file", passphrase, "--yes", host=fresh)
    cluster.wait_leader()
    (revision,) = cluster.store.table(objects.TaskRevision)
    assert cluster.opened(revision).spec.container.environment == {"A": "kept"}
    tasks = cluster.json("ps", "--tenant", "red", host=fresh)
    assert {task["spec"]["container"]["environment"]["A"] for task in tasks} == {"kept"}


def test_a_deploy_beyond_the_quota_is_refused_at_once(cluster: Cluster, tmp_path: Path) -> None:
    red = team(cluster, "red")
    assert int(cluster.json("quota", "show", "red")["quota"]["store_bytes"]) == INITIAL_STORE_BYTES
    cluster.fairway("quota", "set", "red", "--store", "2560k")
    red.deploy(fat(1), "-d")
    wait_tasks(cluster, 1)
    (tmp_path / "many.json").write_text(fat(2000))
    for words in (refusal(red, "plan", str(tmp_path / "many.json")), refusal(red, "scale", "fat/web=2000")):
        assert "the quota of tenant red allows 2.5 MiB in the cluster's state" in words
        assert "`fairway quota set red --store 4M` would be enough" in words
    red.deploy(fat(1, "second"), "-d")
    wait_tasks(cluster, 2)
    assert "--store" in refused(red, fat(1, "third"), "-d")
    assert "--store" in refusal(red, "config", "create", "large", "-", stdin="x" * 500_000)
    assert "STORE" in cluster.fairway("quota", "ls").stdout
    used = sum(each.ByteSize() for _, each in cluster.store.objects() if each.meta.tenant == "red" and _counts(each))
    assert int(cluster.json("quota", "show", "red")["used"]["store_bytes"]) == used


def _counts(stored: object) -> bool:
    return not isinstance(stored, objects.Lease | AuditRecord)


def test_a_tenant_above_its_quota_can_shrink_and_restart(cluster: Cluster) -> None:
    red = team(cluster, "red")
    large = f"environment: {{A: {'x' * 2000}}}, volumes: ['d:/d'], "
    red.deploy(app(large + "scale: 4", top="volumes: {d: {}}"))
    red.fairway("secret", "create", "one", "-", stdin="1")
    red.fairway("network", "create", "spare")
    cluster.fairway("quota", "set", "red", "--store", "1k")
    assert "--store" in refusal(red, "scale", "web=5")
    assert "--store" in refused(red, app(large + "scale: 4, user: nobody", top="volumes: {d: {}}"))
    red.fairway("scale", "web=3")
    red.deploy(app(large + "scale: 2", top="volumes: {d: {}}"))
    before = {task.meta.id for task in cluster.serving("shop/web")}
    red.fairway("restart", "shop/web")
    red.fairway("restart", "shop/web.1")
    red.fairway("stop", "shop/web.2")
    cluster.wait_serving("shop/web", 2)
    assert before.isdisjoint(task.meta.id for task in cluster.serving("shop/web"))
    red.deploy(app("volumes: ['d:/d']", top="volumes: {d: {}}"))
    red.fairway("secret", "rm", "one")
    red.fairway("network", "rm", "spare")
    cluster.fairway("rm", "shop", "--volumes", "--yes", "--tenant", "red")
    cluster.wait(lambda: not tasks_of(cluster, "red"), "the removal")


def test_a_tenant_from_before_the_quota_has_none(cluster: Cluster) -> None:
    add_tenant(cluster, "old", quota=objects.Quota(tasks=2000))
    cluster.fairway("tenant", "update", "old", "--description", "of an earlier release")
    assert not cluster.store.table(objects.Tenant).unique("name", "old").quota.HasField("store_bytes")
