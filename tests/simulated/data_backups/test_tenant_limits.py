"""The space and the time that one tenant's backups may take."""

from __future__ import annotations

from typing import Any

import pytest

from daemon.operations.backup.data import tenant_limits
from tests.simulated.access.accounts import add_tenant
from tests.simulated.backups import add_target
from tests.simulated.builds import run_older_build
from tests.simulated.data_backups.app import refused
from tests.simulated.volumes import compose, stored_volumes
from tests.simulated.world.cluster import Cluster
from tests.simulated.world.containerd.images import IMAGE, write_archive
from tests.simulated.world.restic import Stored

RED = ("--tenant", "red")
BACK_UP = ("volume", "backup", "db/data", *RED)
LIMIT = ("quota", "set", "red", "--backups", "100k")


def deploy_red(cluster: Cluster, names: tuple[str, ...] = ("data",), **hooks: Any) -> Stored:
    add_tenant(cluster, "red")
    stored = add_target(cluster, "offsite", "--for-tenant", "red", "--for-tenant", "default")
    cluster.fairway("image", "load", str(write_archive(cluster.folder / "image.tar", IMAGE, "1")), *RED)
    volumes = {name: {"x-fairway": {"backup": {"to": "offsite"}}} for name in names}
    keys = {"x-fairway": {"backup": hooks}} if hooks else {}
    cluster.deploy(compose("db", volumes, **keys), *RED, "--settle", "0s")
    return stored


def fill(cluster: Cluster, content: bytes, name: str = "data") -> None:
    volume = stored_volumes(cluster)[f"db/{name}"]
    (cluster.hosts[0].config.storage.volumes_folder / volume.meta.id / "data" / "rows").write_bytes(content)


def test_a_tenant_at_its_quota_gets_no_backup_until_it_makes_room(one: Cluster) -> None:
    stored = deploy_red(one)
    one.fairway(*LIMIT)
    for letter in (b"a", b"a", b"b"):
        fill(one, letter * 60_000)
        one.fairway(*BACK_UP)
    said = refused(one, *BACK_UP)
    assert "of backups at offsite" in said and "--backups SIZE" in said and stored.made == 3
    one.fairway("volume", "restore", "db/data", "--as", "old", *RED)
    one.load_image()
    one.deploy(compose("wiki", {"data": {}}), "--settle", "0s")
    one.fairway("volume", "backup", "wiki/data", "--to", "offsite")
    one.fairway("backup", "rm", "--volume", "db/data", *(each.id for each in stored.of("db/data")[:2]), *RED)
    one.fairway(*BACK_UP)


@pytest.mark.parametrize("hooks", [{}, {"dump": "cat /data/rows", "load": "true"}], ids=["files", "dump"])
def test_a_backup_that_is_larger_than_the_quota_is_stopped(one: Cluster, hooks: Any) -> None:
    stored = deploy_red(one, **hooks)
    one.fairway(*LIMIT)
    fill(one, bytes(200_000))
    assert "the backup is larger than" in refused(one, *BACK_UP) and not stored.made
    one.fairway(*LIMIT[:-1], "none")
    one.fairway(*BACK_UP)


def test_backups_that_begin_together_do_not_pass_the_quota_together(one: Cluster) -> None:
    stored = deploy_red(one, names := ("data", "more", "most", "last"))
    one.fairway(*LIMIT)
    for name in names:
        fill(one, name.encode() * 15_000, name)
        one.fairway("volume", "backup", f"db/{name}", "--detach", *RED)
    one.wait_stored(lambda: all(each.backup_status.last.id for each in stored_volumes(one).values()), "all have ended")
    assert stored.made == 2


def test_what_failed_dumps_have_sent_counts_until_it_is_freed(one: Cluster) -> None:
    stored = deploy_red(one, dump="sh -c 'cat /data/rows ; exit 3'", load="true")
    one.fairway(*LIMIT)
    fill(one, b"a" * 60_000)
    for _ in range(2):
        assert "exit code 3" in refused(one, *BACK_UP)
    assert "from failed ones" in refused(one, *BACK_UP)
    one.poll(lambda: stored.prunes, "the space is freed")
    assert "exit code 3" in refused(one, *BACK_UP)


def test_a_timeout_of_its_own_does_not_let_a_tenant_hold_a_target(
    one: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tenant_limits, "COMMANDS_MS_MAX", 30_000)
    deploy_red(one, dump="sleep infinity", load="true", timeout="1000h")
    backup = one.start(*BACK_UP)
    one.poll(lambda: backup.done, "the backup is ended", 60, every_s=1)
    assert "must end within 30" in backup.result().stderr
    one.fairway("backup", "rm", "--volume", "db/data", *RED)


@pytest.mark.parametrize("client_checks", [True, False])
def test_the_quota_is_refused_while_a_host_would_ignore_it(
    one: Cluster, monkeypatch: pytest.MonkeyPatch, client_checks: bool
) -> None:
    add_tenant(one, "red")
    run_older_build(one, one.hosts[0])
    for module in () if client_checks else ("quotas", "manage"):
        monkeypatch.setattr(f"cli.commands.tenants.{module}.require_known_limits", lambda *_: None)
    for command in (LIMIT, ("tenant", "update", *LIMIT[2:])):
        assert f"too old for {'--backups' if client_checks else 'a quota of backups'}" in refused(one, *command)


def test_a_quota_that_is_used_up_at_one_target_leaves_the_other_alone(one: Cluster) -> None:
    offsite, nas = deploy_red(one), add_target(one, "nas", "--for-tenant", "red")
    one.fairway(*LIMIT)
    for letter in (b"a", b"b"):
        fill(one, letter * 60_000)
        one.fairway(*BACK_UP)
    one.deploy(compose("db", {"data": {"x-fairway": {"backup": {"to": ["offsite", "nas"]}}}}), *RED, "--settle", "0s")
    assert "of backups at offsite" in refused(one, *BACK_UP)
    assert (offsite.made, nas.made) == (2, 1)
    warnings = one.fairway("tenant", "update", "red", "--remove", "backup-target=nas").stderr
    assert "will fail without the target nas" in warnings
    assert "no backup target 'nas'" in refused(one, "backup", "ls", "--volume", "db/data", "--from", "nas", *RED)
