"""When entries leave the trash."""

from __future__ import annotations

import re

import trio

from proto.objects_pb2 import TaskFile
from storage.volumes import LocalVolumes
from tests.simulated.data_backups.app import refused, stop, write
from tests.simulated.trash.app import (
    deploy,
    down,
    entries,
    events,
    load,
    wait_entries,
)
from tests.simulated.volumes import Data, image, stored_volumes


def create(cluster, name, size, *options):
    cluster.fairway("volume", "create", name, "--driver", "image", "--size", size, "--host", "host-1", *options)


def test_a_removed_volume_makes_room_in_its_pool_oldest_first(one):
    for name in "ab":
        create(one, name, "30g")
        one.fairway("volume", "rm", name)
    create(one, "c", "30g")
    assert [each["volume"] for each in wait_entries(one, 1)] == ["b"]
    assert "its space was needed" in events(one)


def test_a_removed_volume_makes_room_in_a_quota_and_belongs_to_its_tenant(one):
    shop = "--tenant", "shop"
    one.fairway("tenant", "create", "shop", "--disk", "1g", "--volumes", "1")
    for name in "ab":
        create(one, name, "600m", *shop)
        one.sleep(10)
        assert not entries(one, *shop)
        one.fairway("volume", "rm", name, *shop)
        one.sleep(10)
        (entry,) = entries(one, *shop)
    assert not entries(one) and "no entry" in refused(one, "trash", "restore", entry["id"])
    one.fairway("tenant", "rm", "shop")
    one.fairway("tenant", "create", "shop")
    assert not entries(one, *shop) and len(entries(one)) == 1


def test_a_full_disk_takes_only_what_was_removed_on_purpose(one):
    one.load_image()
    deploy(one, volumes=["data:/data", "/data/db"])
    write(one, db__rows="mine")
    down(one)
    one.fairway("volume", "rm", "db/data")
    removed, anonymous = wait_entries(one, 2)
    system = one.hosts[0].kernel.system
    system.disk_used_bytes = system.disk_bytes * 90 // 100
    one.sleep(30)
    assert len(entries(one)) == 2, "they are too small to help"
    system.disk_used_bytes = system.disk_bytes * 96 // 100
    one.sleep(30)
    assert [each["id"] for each in entries(one)] == [anonymous["id"]]
    assert re.findall(r"entry (\S+) of the trash was deleted early", events(one)) == [removed["id"]]
    system.disk_used_bytes = 0


def test_a_full_volume_drops_its_earlier_contents(one):
    one.load_image()
    deploy(one, named={"data": image("ext4")})
    stop(one)
    load(one, "db/data", "--replace", rows="new")
    one.fairway("scale", "db/s=1")
    data = Data(one, "db/data")
    one.sleep(10)
    assert len(entries(one)) == 1
    data.home.disks.filled_bytes[data.id] = data.volume.size_bytes
    one.poll(lambda: not data.volume.replaced.entries, "it is deleted", 5)
    assert "evicted" in events(one)


def test_an_entry_expires_with_its_secret_but_not_by_a_wrong_date(one, monkeypatch):
    monkeypatch.setattr("spec.volumes.trash.DAY_MS", 20_000)
    one.load_image()
    deploy(one)
    down(one, "--volumes")
    one.sleep(10)
    one.hosts[0].jump_clock(3600)
    one.sleep(110)
    assert len(entries(one)) == 1
    one.poll(lambda: not stored_volumes(one) and not len(one.store.table(TaskFile)), "all is gone", 40)
    assert not one.hosts[0].disks.stored() and "has expired" in events(one)


def test_an_archive_that_cannot_fit_evicts_nothing(one):
    load(one, "old/data", rows="mine")
    one.fairway("volume", "rm", "old/data")
    one.sleep(5)
    with (path := one.folder / "large.tar").open("wb") as file:
        file.truncate(one.hosts[0].kernel.system.disk_bytes + (1 << 30))
    assert "does not fit" in refused(one, "volume", "import", "new/data", str(path))
    assert len(entries(one)) == 1


def test_doctor_calls_no_volume_needed_that_is_in_the_trash_or_being_deleted(one, monkeypatch):
    def advice() -> str:
        return " ".join(one.fairway("doctor", ok=False).stdout.split())

    one.load_image()
    deploy(one)
    write(one, rows="mine" * 100_000)
    down(one)
    system = one.hosts[0].kernel.system
    system.disk_used_bytes = system.disk_bytes * 92 // 100
    one.poll(lambda: "most of it by volume db/data" in advice(), "the disk was scanned", every_s=5)
    one.fairway("volume", "rm", "db/data")
    (entry,) = wait_entries(one, 1)
    assert f"`fairway trash rm ID` frees room. The largest in the trash: entry {entry['id']} of db/data" in advice()
    may_delete, remove = trio.Event(), LocalVolumes.remove

    async def remove_slowly(*arguments):
        await may_delete.wait()
        await remove(*arguments)

    monkeypatch.setattr(LocalVolumes, "remove", remove_slowly)
    one.fairway("trash", "rm", entry["id"])
    one.sleep(15)
    assert "being freed by the deletion of" in advice() and "is needed" not in advice()
    assert "named volumes stay" not in advice()
    one.simulation.later(0, may_delete.set)
    one.sleep(2)
    assert "db/data" not in advice()
    system.disk_used_bytes = 0
