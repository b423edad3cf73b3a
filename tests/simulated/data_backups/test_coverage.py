"""Every kind of volume can get a schedule, and `doctor` names the data that have none."""

from __future__ import annotations

import json
import re
import shlex
from typing import Any

import pytest

from spec.volumes.backup_recipes import recipe_for
from tests.simulated.access.accounts import add_account, add_tenant, grant
from tests.simulated.backups import add_target
from tests.simulated.data_backups.app import EACH_MINUTE, deployed, refused, write
from tests.simulated.volumes import compose, image, stored_volumes
from tests.simulated.world.cluster import Cluster

NIGHTLY = {"x-fairway": {"backup": {"to": "offsite", "schedule": "0 3 * * *"}}}


def wiki(mounts: list[Any], volumes: dict[str, Any]) -> str:
    app = json.loads(compose("wiki", volumes))
    app["services"]["s"]["volumes"] = mounts
    return json.dumps(app)


def notes(cluster: Cluster) -> str:
    """What plain `doctor` says, which must leave its exit status at 0."""
    return cluster.fairway("doctor").stdout


def wait_backed_up(cluster: Cluster, *names: str) -> None:
    def done() -> bool:
        return all(stored_volumes(cluster)[name].backup_status.HasField("good") for name in names)

    cluster.wait_stored(done, "the schedule makes a backup", 70)


def test_the_volume_of_a_folder_gets_its_schedule(one: Cluster) -> None:
    add_target(one), one.load_image()
    mounts = ["./data:/data"]
    one.deploy(wiki(mounts, {}), "--settle", "0s")
    before = notes(one)
    (task,) = one.serving("wiki/s")
    done = one.deploy(wiki(mounts, {"folder.data": {"x-fairway": {"backup": EACH_MINUTE}}}), "--settle", "0s")
    assert "warning" not in done.stderr and one.serving("wiki/s")[0].meta.id == task.meta.id
    wait_backed_up(one, "wiki/folder.data")
    assert "wiki/folder.data" in before and "wiki/" not in notes(one)
    assert "folder.data" in one.fairway("config", str(one.folder / "compose.yaml")).stdout


def test_so_does_the_volume_of_a_file(one: Cluster) -> None:
    add_target(one), one.load_image()
    (one.folder / "acme.json").touch()
    app = json.loads(wiki(["./acme.json:/acme.json"], {"file.acme.json": NIGHTLY}))
    app["services"]["s"]["scale"] = 0
    one.deploy(json.dumps(app), "--detach")
    assert stored_volumes(one)["wiki/file.acme.json"].backup.cron == "0 3 * * *"


def test_no_backup_key_is_dropped_in_silence(one: Cluster) -> None:
    add_target(one), one.load_image()
    (one.folder / "conf").mkdir()
    (one.folder / "conf" / "a").write_text("a")
    mount = {"type": "volume", "source": "data", "target": "/data"}
    share = {"driver_opts": {"type": "none", "o": "bind", "device": "/srv"}}
    for mounts, volumes, expected in (
        ([], {"data": NIGHTLY}, "no service mounts"),
        ([], {"folder.data": NIGHTLY}, "no service mounts"),
        (["./data:/data"], {"folder.date": NIGHTLY}, "no service mounts"),
        (["./conf:/conf:ro"], {"folder.conf": NIGHTLY}, "folder.conf has no effect"),
        (["./data:/data", "./data/db:/db"], {"folder.data.db": NIGHTLY}, "folder.data.db has no effect"),
        (["./data:/data"], {"folder.data": NIGHTLY | {"labels": {"a": "b"}}}, "takes only x-fairway.backup"),
        (["./data:/data"], {"folder.data": {"x-fairway": {"backup": {"to": "nowhere"}}}}, "no backup target"),
        ([mount | NIGHTLY], {"data": {}}, "has no effect on a mount"),
        ([{"type": "bind", "source": "./data", "target": "/data"} | NIGHTLY], {}, "has no effect on a mount"),
        ([mount | {"volume": NIGHTLY}], {"data": {}}, "x-fairway"),
        ([mount], {"data": NIGHTLY["x-fairway"]}, "backup"),
        ([mount], {"data": NIGHTLY | share}, "back it up there"),
        ([mount], {"data": NIGHTLY | {"external": True}}, "fairway volume backup"),
    ):
        (path := one.folder / "compose.yaml").write_text(wiki(mounts, volumes))
        assert expected in one.fairway("plan", str(path), ok=False).stderr, (mounts, volumes)


def test_a_volume_outside_any_app_gets_a_schedule_at_once_or_as_doctor_advises(one: Cluster) -> None:
    add_target(one), one.load_image()
    assert "no backup target" in refused(one, "volume", "create", "films", "--backup-to", "nowhere")
    assert "--backup-to" in refused(one, "volume", "create", "films", "--schedule", "* * * * *")
    for _ in range(2):
        one.fairway("volume", "create", "films", "--backup-to", "offsite", "--schedule", "* * * * *")
    assert "fairway volume backup films" in refused(one, "volume", "create", "films", "--backup-to", "offsite")
    one.fairway("volume", "create", "photos")
    one.deploy(compose("wiki", {name: {"external": True} for name in ("films", "photos")}), "--settle", "0s")
    said = notes(one)
    assert "films" not in said
    one.fairway(*shlex.split(re.search("`fairway (volume backup photos .*?)`", said)[1]))
    assert "photos" not in notes(one)
    one.fairway("volume", "backup", "photos", "--schedule", "* * * * *", "--keep", "last=5")
    wait_backed_up(one, "films", "photos")

    shorter = ("volume", "backup", "photos", "--keep", "last=1")
    assert "keeps fewer backups" in refused(one, *shorter)
    assert "manage" in add_account(one, "ci", grant("deployer", "default")).fairway(*shorter, "--yes", ok=False).stderr
    assert stored_volumes(one)["photos"].backup.keep.last == 5
    one.fairway(*shorter, "--yes")
    policy = stored_volumes(one)["photos"].backup
    assert (policy.target, policy.cron, policy.keep.last) == ("offsite", "* * * * *", 1)
    one.fairway("volume", "backup", "photos", "--stop")
    assert "photos" in notes(one) and one.json("volume", "backups", "photos", "--from", "offsite")


def test_a_command_sets_no_schedule_that_a_deploy_would_undo_or_a_tenant_may_not_have(one: Cluster) -> None:
    add_target(one), deployed(one), add_tenant(one, "red")
    schedule = ("--to", "offsite", "--schedule", "0 3 * * *")
    assert "Compose file" in refused(one, "volume", "backup", "db/data", *schedule)
    assert "schedule" in refused(one, "volume", "backup", "db/data", "--schedule", "often")
    assert "--cancel" in refused(one, "volume", "backup", "db/data", *schedule, "--cancel")
    one.fairway("volume", "create", "own", "--tenant", "red")
    assert "for tenant red" in refused(one, "volume", "backup", "own", *schedule, "--tenant", "red")
    assert "--to" in refused(one, "volume", "backup", "own", *schedule[2:], "--tenant", "red")
    block = ("--driver", "block", "--backup-to", "offsite")
    assert "holds no files" in refused(one, "volume", "create", "disk", *block)
    one.fairway("rm", "db", "--yes")
    one.poll(lambda: "fairway volume backup db/data" in notes(one), "the volume has outlived its app")
    one.fairway("volume", "backup", "db/data", *schedule)


def test_doctor_names_data_outside_named_volumes(one: Cluster) -> None:
    add_target(one), one.load_image()
    (folder := one.hosts[0].folder / "srv").mkdir()
    one.fairway("allow", "mount", str(folder))
    bind = {"type": "bind", "source": str(folder), "target": "/srv"}
    text = wiki(["/anonymous", bind, "cache:/cache"], {"cache": {"driver": "memory", "x-fairway": {"size": "1m"}}})
    (project := one.folder / "project").mkdir()
    (project / "compose.yaml").write_text(text)
    one.fairway("deploy", str(project / "compose.yaml"), "--settle", "0s")
    said = notes(one)
    assert "wiki/s at /anonymous" in said and f"{folder} of wiki/s" in said and "wiki/cache" not in said
    assert "All is well" in said


@pytest.mark.parametrize(
    ("name", "volume", "hooks", "recipe"),
    [
        ("postgres:17", NIGHTLY, {}, "postgres"),
        ("mysql:8.0", NIGHTLY, {}, "mysql"),
        ("mongo:8", NIGHTLY, {}, "mongodb"),
        ("postgres:17", NIGHTLY, {"backup": {"dump": "echo a", "load": "true"}}, ""),
        ("mariadb:10", {"driver": "image", "x-fairway": image("btrfs")["x-fairway"] | NIGHTLY["x-fairway"]}, {}, ""),
    ],
)
def test_doctor_suggests_a_recipe_for_a_live_copy(
    one: Cluster, name: str, volume: Any, hooks: Any, recipe: str
) -> None:
    add_target(one), one.load_image(name)
    one.deploy(compose("db", {"data": volume}, image=name, **{"x-fairway": hooks}), "--settle", "0s")
    assert re.findall(r"x-fairway: \{backup: (\w+)\}", notes(one)) == ([recipe] if recipe else [])


def test_doctor_knows_a_database_by_its_files_whatever_its_image_is_called(one: Cluster) -> None:
    add_target(one)
    deployed(one, NIGHTLY["x-fairway"]["backup"])
    write(one, db__WiredTiger="WiredTiger\n")
    assert "live copy" not in notes(one)
    one.fairway("volume", "backup", "db/data")
    assert "db/data has the files of a database server" in notes(one) and "{backup: mongodb}" in notes(one)


def test_a_recipe_is_advised_only_for_the_layouts_that_tests_restore() -> None:
    expected = {
        "postgis/postgis:17-3.5": "postgres",
        "registry.example:5000/timescale/timescaledb": "postgres",
        f"pgvector/pgvector:pg17@sha256:{'0' * 64}": "postgres",
        "mirror.example/hub/library/mariadb:11": "mariadb",
        "valkey/valkey:8": "valkey",
        "timescale/timescaledb-ha:pg17": "",
        "supabase/postgres": "",
        "bitnami/redis": "",
        "lscr.io/linuxserver/mariadb": "",
        "mysql:8": "mysql",
        "mongo:8": "mongodb",
        "docker.io/library/redis": "valkey",
        "prometheuscommunity/postgres-exporter": "",
        "redis/redisinsight": "",
    }
    assert {name: recipe_for(name) for name in expected} == expected
