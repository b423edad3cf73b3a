"""Services whose volume was renamed or removed go on working."""

from __future__ import annotations

import pytest
import trio

from daemon.agent.volumes import importing
from tests.simulated.data_backups.app import read, stop, write
from tests.simulated.trash.app import deploy, entries, follow, load, seen, wait_entries
from tests.simulated.volumes import image, stored_volumes

STATEFUL = {"x-fairway": {"stateful": True}}


def deploy_as(cluster, name: str, **service) -> None:
    deploy(cluster, named={name: {}}, volumes=[f"{name}:/data"], hostname=name, **service)


@pytest.mark.parametrize("service", [{}, STATEFUL], ids=["one volume", "a volume for each task"])
@pytest.mark.parametrize("command", [("rollback", "db"), ("service", "rollback", "db/s")], ids=" ".join)
def test_a_rollback_follows_a_rename(one, command, service):
    one.load_image()
    deploy_as(one, "data", **service)
    write(one, rows="old")
    deploy_as(one, "files", **service)
    one.fairway("volume", "rename", "db/data", "db/files", "--replace")
    assert read(one, "rows") == "old"
    write(one, more="since")
    done = one.fairway(*command)
    assert one.service("db/s").spec.container.hostname == "data"
    assert (read(one, "rows"), read(one, "more")) == ("old", "since")
    assert "starts empty" not in done.stderr + done.stdout


def test_a_rollback_follows_several_renames_and_a_restore(one):
    one.load_image()
    deploy_as(one, "data")
    write(one, rows="old")
    for old, new in (("data", "files"), ("files", "store")):
        deploy_as(one, new)
        one.fairway("volume", "rename", f"db/{old}", f"db/{new}", "--replace")
    stop(one)
    one.fairway("volume", "rm", "db/store")
    one.fairway("trash", "restore", wait_entries(one, 3)[0]["id"])
    one.fairway("scale", "db/s=1")
    assert "volume data was renamed, so s mounts store" in one.fairway("rollback", "db", "--to", "1").stderr
    assert read(one, "rows") == "old"


@pytest.mark.parametrize("volume", [{}, image("ext4")], ids=["folder", "image"])
def test_a_volume_is_removed_at_scale_0_and_its_service_starts_empty(one, volume):
    one.load_image()
    deploy(one, named={"data": volume})
    write(one, rows="mine")
    assert "fairway scale db/s=0" in one.fairway("volume", "rm", "db/data", ok=False).stderr
    storage = stored_volumes(one)["db/data"].storage
    stop(one)
    removed = one.fairway("volume", "rm", "db/data")
    assert "starts empty" in removed.stderr
    one.fairway("scale", "db/s=1")
    assert seen(one, "/data/rows") is None and stored_volumes(one)["db/data"].storage == storage
    assert [(entry["volume"], entry["reason"]) for entry in entries(one)] == [("data", "removed")]
    follow(one, removed)
    assert read(one, "rows") == "mine"


def test_a_volume_that_the_trash_cannot_keep_is_removed_at_scale_0(one):
    one.load_image()
    deploy(one, named={"data": {"driver": "memory", "x-fairway": {"size": "10m"}}})
    write(one, rows="mine")
    stop(one)
    one.fairway("volume", "rm", "db/data")
    one.fairway("scale", "db/s=1")
    assert seen(one, "/data/rows") is None
    one.wait_stored(lambda: [*stored_volumes(one)] == ["db/data"], "the old one is deleted")


def test_an_import_fails_if_its_volume_is_renamed_meanwhile(one, monkeypatch):
    one.fairway("volume", "create", "photos", "--host", "host-1")
    load(one, "photos", rows="old")
    unpack, has_begun, may_go_on = importing.unpack_stream, [], trio.Event()

    async def unpack_slowly(*arguments):
        has_begun.append(True)
        await may_go_on.wait()
        return await unpack(*arguments)

    monkeypatch.setattr(importing, "unpack_stream", unpack_slowly)
    command = one.start("volume", "import", "photos", str(one.folder / "import.tar"), "--replace")
    one.wait(lambda: bool(has_begun), "the host has the import")
    one.fairway("volume", "rename", "photos", "pictures")
    one.simulation.later(0, may_go_on.set)
    done = command.result()
    assert done.returncode == 1 and "the imported data are in pictures" in done.stderr
