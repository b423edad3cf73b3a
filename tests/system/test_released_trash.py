"""What the last release without a trash has set aside, and its anonymous volumes, outlast an upgrade."""

from __future__ import annotations

import json
import tarfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from lab.images import ARCHITECTURE, base_root
from lab.oci_archive import ImageSettings, archive
from proto.rules.levels import TRASH_LEVEL
from tests.system.releases import COPIED, Released, released

pytestmark = [pytest.mark.lab, pytest.mark.release]

IMAGE = {"driver": "image", "x-fairway": {"size": "32m", "filesystem": "ext4"}}
# Each app has "present" in /data/file, and "earlier" in what was set aside for this reason.
REASONS = {
    "lost": "failover",
    "aside": "diverged",
    "folder": "replaced",
    "image": "replaced",
    "unused": "unused",
    "adopted": "unused",
}
ANONYMOUS = ("declared", "listed")  # by the image, and by the Compose file


@dataclass(frozen=True)
class Upgrade:
    cluster: Released
    processes_before: dict[str, int]
    lost_name: str


def load_images(cluster: Released) -> None:
    for name, volumes in {"plain:1": (), "declaring:1": ("/declared",)}.items():
        settings = ImageSettings(name, ("sleep", "1d"), architecture=ARCHITECTURE, volumes=volumes)
        (path := cluster.folder / "image.tar").write_bytes(archive(settings, base_root()))
        cluster.fairway("image", "load", str(path))
    cluster.wait(lambda: all(len(each["node_ids"]) == 3 for each in cluster.json("image", "ls")), "all hosts have them")


def pool(cluster: Released, host: str) -> Path:
    return cluster.lab.paths.host_state(host) / "fairway/volumes"


def processes(cluster: Released) -> dict[str, int]:
    return {each["meta"]["id"]: each["status"]["pid"] for each in cluster.tasks()}


def when_ready(cluster: Released, app: str, script: str) -> str:
    cluster.wait(lambda: cluster.ready(f"{app}/s", 1, "host-1"), f"{app} runs")
    return cluster.sh(app, script)


def write(cluster: Released, app: str, text: str) -> None:
    when_ready(cluster, app, f"echo {text} >/data/file && sync /data/file /data")


def read(cluster: Released, app: str) -> str:
    return when_ready(cluster, app, "cat /data/file")


def leave_folder(cluster: Released, host: str, app: str, volume_id: str) -> None:
    """Writes what a host still has after it was removed by force and has joined again."""
    (data := pool(cluster, host) / volume_id / "data").mkdir(parents=True)
    (data / "file").write_text("earlier\n")
    data.with_name("volume.json").write_text(json.dumps({"id": volume_id, "app": app, "name": "data", "task_id": ""}))


def fail_over(cluster: Released) -> str:
    """Returns the name under which the old data are kept."""
    cluster.fairway("host", "cordon", "host-1")
    cluster.app("lost", {"data": COPIED}, image="plain:1")
    cluster.fairway("host", "activate", "host-1")
    write(cluster, "lost", "earlier")
    cluster.wait(lambda: cluster.copied("lost/data"), "it has a copy")
    cluster.lab.kill(cluster.home("lost/data"))
    cluster.wait(lambda: bool(cluster.volumes()["lost/data"].get("failover")), "the copy takes over")
    cluster.make_whole()
    write(cluster, "lost", "present")
    return f"lost/{cluster.volumes()['lost/data']['failover']['kept_as']}"


def move_onto_other_data(cluster: Released) -> None:
    cluster.app("aside", {"data": {}}, image="plain:1")
    write(cluster, "aside", "present")
    target = cluster.other(cluster.home("aside/data"))
    leave_folder(cluster, target, "aside", cluster.volumes()["aside/data"]["meta"]["id"])
    cluster.old_client("volume", "move", "aside/data", target)
    assert [*pool(cluster, target).glob(".aside-*/data/file")]


def restore_dumps(cluster: Released) -> None:
    (nas := cluster.folder / "nas").mkdir()
    (password := cluster.folder / "password").write_text("correct horse battery staple\n")
    cluster.old_client("backup", "target", "create", "nas", f"--repository={nas}", f"--password-file={password}")
    hooks: dict[str, Any] = {"x-fairway": {"backup": {"dump": "echo present", "load": "sh -c 'cat >/data/file'"}}}
    for app, volume in {"folder": {"x-fairway": {}}, "image": IMAGE}.items():
        data = volume | {"x-fairway": volume["x-fairway"] | {"backup": {"to": "nas"}}}
        cluster.app(app, {"data": data}, image="plain:1", **hooks)
        write(cluster, app, "earlier")
        cluster.fairway("volume", "backup", f"{app}/data")
        done = cluster.fairway("volume", "restore", f"{app}/data", "--replace")
        assert ".data.replaced-" in done.stdout + done.stderr


def leave_unused_data(cluster: Released) -> None:
    for app in ("unused", "adopted"):
        leave_folder(cluster, "host-1", app, app.ljust(26, "a"))
        cluster.app(app, {"data": {}}, "host-1", image="plain:1")
        write(cluster, app, "present")


def fill_anonymous_volumes(cluster: Released) -> None:
    """Leaves one app with its first task, and one with a task that has inherited the volumes."""
    for app in ("first", "heir"):
        cluster.app(app, {}, image="declaring:1", mounts=["/listed"])
        cluster.sh(app, "; ".join(f"echo {each} >/{each}/file" for each in ANONYMOUS))
    cluster.old_client("restart", "heir")


@pytest.fixture(scope="module")
def upgrade(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Upgrade]:
    # That release keeps replaced data only on a disk with room, which the machine's may lack.
    with released("0.13.1", 3, tmp_path_factory, disk_bytes=8 << 30) as cluster:
        assert cluster.json("status")["cluster"]["feature_level"] == TRASH_LEVEL - 1
        load_images(cluster)
        lost_name = fail_over(cluster)
        move_onto_other_data(cluster)
        restore_dumps(cluster)
        leave_unused_data(cluster)
        fill_anonymous_volumes(cluster)
        assert {read(cluster, app) for app in REASONS} == {"present"}
        before = processes(cluster)
        cluster.upgrade_all()
        yield Upgrade(cluster, before, lost_name)


def entry_of(cluster: Released, app: str) -> dict[str, Any]:
    cluster.wait(lambda: bool(cluster.json("trash", "ls", app)), f"the trash has an entry of {app}")
    (entry,) = cluster.json("trash", "ls", app)
    return entry


@pytest.mark.release(seconds=120)
def test_everything_is_listed_and_no_task_restarts(upgrade: Upgrade) -> None:
    cluster = upgrade.cluster
    assert {app: entry_of(cluster, app)["reason"] for app in REASONS} == REASONS
    anonymous = {f"{app}/s.1@{each}" for app in ("first", "heir") for each in ANONYMOUS}
    cluster.wait(lambda: anonymous <= cluster.volumes().keys(), "the anonymous volumes are listed")
    assert len(cluster.json("trash", "ls")) == len(REASONS)
    assert {read(cluster, app) for app in REASONS} == {"present"}
    assert processes(cluster) == upgrade.processes_before


@pytest.mark.parametrize("app", ["first", "heir"])
def test_anonymous_volumes_survive_a_restart(upgrade: Upgrade, app: str) -> None:
    upgrade.cluster.fairway("restart", app)
    assert when_ready(upgrade.cluster, app, "cat /declared/file /listed/file").split() == [*ANONYMOUS]


def test_the_old_client_exports_what_a_failover_left(upgrade: Upgrade, tmp_path: Path) -> None:
    assert upgrade.lost_name.startswith("lost/data@lost-")
    upgrade.cluster.old_client("volume", "export", upgrade.lost_name, str(tmp_path / "lost.tar"))
    with tarfile.open(tmp_path / "lost.tar") as exported:
        assert exported.extractfile("./file").read() == b"earlier\n"


def test_the_old_client_adopts_unused_data(upgrade: Upgrade) -> None:
    cluster = upgrade.cluster
    host = entry_of(cluster, "adopted")["node"]
    cluster.fairway("scale", "adopted/s=0")
    cluster.old_client("volume", "adopt", "adopted/data", host)
    cluster.fairway("scale", "adopted/s=1")
    assert read(cluster, "adopted") == "earlier"


@pytest.mark.parametrize("app", [each for each in REASONS if each != "adopted"])
def test_an_entry_is_restored(upgrade: Upgrade, app: str) -> None:
    cluster = upgrade.cluster
    cluster.fairway("trash", "restore", entry_of(cluster, app)["id"])
    assert read(cluster, app) == "earlier"
