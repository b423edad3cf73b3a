"""Every kind of file survives every operation of every driver, or the operation is refused with its name."""

from __future__ import annotations

import io
import os
import socket
import subprocess
import tarfile
from pathlib import Path

import pytest
import trio

from proto.formats import tar_sparse
from proto.formats.tar_out import Packing
from proto.objects_pb2 import Volume
from proto.storage_pb2 import CopyHeader
from storage import mounting, volume_import
from storage.drivers.btrfs import Btrfs
from storage.drivers.image import Image
from storage.drivers.simple import Local, Memory
from storage.drivers.tracked import Tracked
from storage.errors import StorageFailure
from storage.population import populate
from storage.replica import Replica
from tests.storage import file_kinds
from tests.storage.archives import archive, fill
from tests.storage.file_kinds import described, make_all
from tests.storage.replication import ONE, TWO, send

pytestmark = pytest.mark.root

SIZE_BYTES = 300 << 20
DRIVERS = {
    "local": (Local, {}),
    "memory": (Memory, {"driver": "memory"}),
    "ext4": (Image, {"driver": "image", "file_system": "ext4"}),
    "ext4 with copies": (Tracked, {"driver": "image", "file_system": "ext4", "copies": 1}),
    "xfs": (Image, {"driver": "image", "file_system": "xfs"}),
    "xfs with copies": (Image, {"driver": "image", "file_system": "xfs", "copies": 1}),
    "btrfs": (Btrfs, {"driver": "image", "file_system": "btrfs"}),
}
SNAPSHOT = "snapshot-0001"


@pytest.fixture
def new(tmp_path):
    """Makes volumes in a pool on xfs; with `empty=False`, only the place for one."""
    pool, disk, made = tmp_path / "pool", tmp_path / "disk", []
    subprocess.run(["mkfs.xfs", "-q", "-d", f"file,name={disk},size=2g"], check=True)
    mounting.mount_image(disk, pool, "xfs", "nouuid")
    disk.unlink()

    async def make(kind, empty=True):
        name, (driver, storage) = f"v{len(made)}", DRIVERS[kind]
        volume = Volume(meta={"id": name}, storage={**storage, "size_bytes": SIZE_BYTES}, claim={"number": 1})
        made.append(driver(volume, pool / name, tmp_path / name))
        return await opened(Replica(made[-1])) if empty else Replica(made[-1])

    yield make
    for driver in made:
        trio.run(driver.unmount)
        trio.run(driver.delete)
    subprocess.run(["umount", "--lazy", pool], check=True)
    pool.rmdir()


async def opened(replica):
    await replica.activate()
    await replica.driver.mount()
    return replica


def exported(folder, packing=None):
    return b"".join((packing or Packing(exact=True)).pack(os.open(folder, os.O_PATH), "."))


async def export_and_import(source, new):
    target = await new()
    fill(target.driver.data, exported(source.driver.data), replace=True)
    return target.driver.data


async def export_to_gnu_tar(source, new):
    data = (await new()).driver.data
    command = ["tar", "-x", "--numeric-owner", "--xattrs", "--xattrs-include=*", "-C", data]
    await trio.run_process(command, stdin=exported(source.driver.data), capture_stderr=True)
    return data


async def import_from_gnu_tar(source, new):
    command = ["tar", "-c", "--sparse", "--acls", "--xattrs", "--xattrs-include=*", "-C", source.driver.data, "."]
    target = await new()
    fill(target.driver.data, (await trio.run_process(command, capture_stdout=True)).stdout)
    return target.driver.data


async def first_files(source, new):
    target = await new()
    populate(target.driver.data, source.driver.data.parent, "/data")
    return target.driver.data


async def move(source, new):
    target = await new(empty=False)
    if not source.driver.volume.storage.copies and not isinstance(source.driver, Btrfs):
        await source.driver.unmount()
    await send(source, target, ONE)
    return (await opened(target)).driver.data


async def copy(source, new):
    """As changes since a point that had none of the files."""
    target = await new(empty=False)
    sent = await trio.run_process(source.driver.sender(ONE, ""), capture_stdout=True)
    await target.receive(CopyHeader(point=ONE), chunks(sent.stdout), ())
    await send(source, target, TWO, ONE)
    return (await opened(target)).driver.data


async def restore(source, _new):
    await source.driver.snapshot(SNAPSHOT)
    fill(source.driver.data, archive(("other", b"", 0o644)), replace=True)
    await source.driver.restore(SNAPSHOT)
    return source.driver.data


async def clone(source, new):
    target = await new(empty=False)
    await source.driver.snapshot(SNAPSHOT)
    sent = await trio.run_process(source.driver.sender(SNAPSHOT, ""), capture_stdout=True)
    await target.receive(CopyHeader(point=SNAPSHOT), chunks(sent.stdout), ())
    return (await opened(target)).driver.data


async def export_of_a_snapshot(source, new):
    target = await new()
    await source.driver.snapshot(SNAPSHOT)
    fill(target.driver.data, exported(source.driver.data_at(SNAPSHOT)))
    return target.driver.data


async def chunks(data):
    yield data


OPERATIONS = {
    export_and_import: ("local", "memory", "ext4", "xfs", "btrfs"),
    first_files: ("local", "memory", "ext4", "xfs", "btrfs"),
    export_to_gnu_tar: ("local",),
    import_from_gnu_tar: ("local",),
    move: ("local", "ext4", "xfs", "xfs with copies", "btrfs"),
    copy: ("ext4 with copies", "xfs with copies", "btrfs"),
    restore: ("btrfs",),
    clone: ("btrfs",),
    export_of_a_snapshot: ("btrfs",),
}


@pytest.mark.parametrize(("operation", "kind"), [(each, kind) for each, kinds in OPERATIONS.items() for kind in kinds])
def test_every_kind_of_file_is_kept(new, operation, kind):
    async def main():
        source = await new(kind)
        if operation is copy:
            await source.driver.mark(ONE)
        make_all(source.driver.data)
        before = described(source.driver.data)
        after = described(await operation(source, lambda **more: new(kind, **more)))
        if kind == "local" and operation in (move, import_from_gnu_tar):  # GNU tar packs each name of a pipe on its own
            for name in ("hard_links/pipe", "hard_links/pipe-2"):
                before[name]["same as"] = name
        assert after.keys() == before.keys()
        assert [(name, after[name], before[name]) for name in before if after[name] != before[name]] == []

    trio.run(main)


@pytest.mark.parametrize("operation", [move, copy, restore, clone, "restore of an earlier snapshot"])
def test_a_subvolume_within_a_volume_is_refused_by_name(new, operation):
    async def main():
        source = await new("btrfs")
        if operation not in (move, restore, clone):
            await source.driver.mark(ONE)
        inner = source.driver.data / "engine/inner one"
        inner.parent.mkdir()
        await trio.run_process(["btrfs", "-q", "subvolume", "create", inner])
        (inner / "row").write_text("precious")
        points = await source.driver.points()
        with pytest.raises(StorageFailure, match=r"subvolumes.*: /engine/inner one"):
            await (
                operation(source, lambda **more: new("btrfs", **more))
                if callable(operation)
                else source.driver.restore(ONE)
            )
        assert (inner / "row").read_text() == "precious"
        assert await source.driver.points() == points

    trio.run(main)


def test_an_export_names_what_an_archive_cannot_hold(new):
    data, packing = trio.run(new, "btrfs").driver.data, Packing(exact=True)
    subprocess.run(["btrfs", "-q", "subvolume", "create", data / "inner"], check=True)
    (data / "inner/row").write_text("precious")
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(f"/proc/self/fd/{(folder := os.open(data, os.O_PATH))}/db.sock")
        os.close(folder)
    with tarfile.open(fileobj=io.BytesIO(exported(data, packing))) as found:
        assert found.extractfile("./inner/row").read() == b"precious"
    assert sorted(each.split()[0] for each in packing.warnings) == ["./db.sock", "./inner"]


@pytest.fixture
def without_attributes(tmp_path):
    mounting.mount("ramfs", tmp_path / "ramfs", "ramfs")
    yield tmp_path / "ramfs"
    trio.run(mounting.unmount, tmp_path / "ramfs")


def test_attributes_that_the_target_cannot_hold_are_refused_by_name(new, without_attributes):
    source = trio.run(new, "local")
    (source.driver.data / "photo").touch()
    os.setxattr(source.driver.data / "photo", "user.rating", b"5")
    target = Replica(Local(source.driver.volume, without_attributes / "v", Path()))
    with pytest.raises(StorageFailure, match=r"user.rating.*photo"):
        trio.run(send, source, target, ONE)
    (without_attributes / "data").mkdir()
    with pytest.raises(StorageFailure, match=r"photo.*user.rating"):
        fill(without_attributes / "data", exported(source.driver.data))
    assert populate(without_attributes / "data", source.driver.folder, "/data")  # the image still has them


def with_records(**records):
    entry, output = tarfile.TarInfo("file"), io.BytesIO()
    entry.mode, entry.pax_headers = 0o770, records
    with tarfile.open(fileobj=output, mode="w") as made:
        made.addfile(entry)
    return output.getvalue()


def test_records_of_other_programs(tmp_path):
    (data := tmp_path / "data").mkdir()
    acl = "user::rwx,group::r-x,other::---,user:daemon:rw-:1,user:4711:r--,mask::rwx"
    made = with_records(**{"SCHILY.acl.access": acl, "SCHILY.xattr.com.apple.provenance": "x"})
    done = volume_import.unpack_beside(data, io.BytesIO(made))
    volume_import.put_in_place(data, replace=False)
    assert os.getxattr(data / "file", "system.posix_acl_access") == file_kinds.ACL
    assert ["com.apple.provenance" in each for each in done.warnings] == [True]
    for records in ({"SCHILY.acl.access": "user:anna:rw-"}, {"mtime": "1e99"}, {"uid": str(1 << 70)}):
        with pytest.raises(StorageFailure, match=r"^file: "):
            fill(data, with_records(**records), replace=True)


@pytest.mark.parametrize(
    "options", [["--format=gnu"], *(["--format=pax", f"--sparse-version={v}"] for v in ("0.0", "0.1"))]
)
def test_holes_in_older_formats(tmp_path, options):
    for name in ("source", "data"):
        (tmp_path / name).mkdir()
    file_kinds.holes(tmp_path / "source")
    made = subprocess.run(["tar", "-cS", *options, "-C", tmp_path / "source", "."], check=True, capture_output=True)
    fill(tmp_path / "data", made.stdout)
    before, after = ({k: v["content"] for k, v in described(tmp_path / each).items()} for each in ("source", "data"))
    assert after == before


def test_the_header_of_a_huge_file_with_holes():
    header = tarfile.TarInfo("./disk")
    header.size = 20 << 30
    with tarfile.open(fileobj=io.BytesIO(tar_sparse.head(header, [(512, 9 << 30)]))) as found:
        entry = found.next()
        assert (entry.name, entry.size, entry.sparse[0]) == ("./disk", 20 << 30, (512, 9 << 30))
        assert found.offset == entry.offset_data + (9 << 30)


def test_a_folder_that_is_listed_after_its_content_keeps_its_owner(tmp_path):
    (data := tmp_path / "data").mkdir()
    fill(data, archive(("base/1", b"x", 0o600), ("base", None, 0o750), (".", None, 0o710)))
    assert [(each.stat().st_uid, each.stat().st_mode & 0o777) for each in (data, data / "base")] == [
        (70, 0o710),
        (70, 0o750),
    ]


TWO_FILES = archive(("a", bytes(1024), 0o644), ("b", b"b", 0o644))
DAMAGED = {
    "a damaged header": TWO_FILES[:1540] + b"?" + TWO_FILES[1541:],
    "cut off after a file that ends with zeros": TWO_FILES[:1536],
    "two archives in a row": TWO_FILES * 2,
}


@pytest.mark.parametrize("damage", DAMAGED)
def test_a_damaged_archive_replaces_nothing(tmp_path, damage):
    (tmp_path / "data/old").mkdir(parents=True)
    with pytest.raises(StorageFailure, match="no whole tar archive"):
        fill(tmp_path / "data", DAMAGED[damage], replace=True)
    assert (tmp_path / "data/old").exists()


def reserved_bytes(driver):
    return (driver.folder / "image").stat().st_blocks * 512


@pytest.mark.parametrize("kind", ["ext4", "xfs", "btrfs"])
def test_an_image_keeps_its_reserved_space(new, kind):
    driver = trio.run(new, kind).driver
    subprocess.run(["fstrim", driver.mount_point], check=False, capture_output=True)
    assert reserved_bytes(driver) >= SIZE_BYTES
    trio.run(driver.unmount)
    subprocess.run(
        ["flock", driver.folder / "image", "fallocate", "--punch-hole", "-o280M", "-l8M", driver.folder / "image"],
        check=True,
    )
    trio.run(driver.mount)
    assert reserved_bytes(driver) >= SIZE_BYTES


@pytest.mark.parametrize(
    "script",
    [
        "btrfs -q subvolume create inner; touch inner/row; btrfs -q property set inner ro true",
        "mkdir -p $(printf 'd/%.0s' $(seq 1500))",
        "mkdir sub; touch sub/row; chattr +i sub/row sub",
    ],
    ids=["a read-only subvolume", "deep folders", "immutable files"],
)
def test_replaced_data_are_deleted_even_if_they_resist(new, script):
    data = trio.run(new, "btrfs").driver.data
    subprocess.run(["sh", "-ec", script], cwd=data, check=True)
    fill(data, archive(("new", b"", 0o644)), replace=True)
    assert [each.name for each in data.parent.iterdir()] == ["data"]
