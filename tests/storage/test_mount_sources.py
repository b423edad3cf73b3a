"""Nothing that an archive, another host or a storage server puts in a volume leads to a path of the host."""

from __future__ import annotations

import io
import os
import subprocess
import tarfile

import pytest
import trio

from proto.objects_pb2 import Mount, Volume
from storage import mount_plan
from storage.drivers.btrfs import Btrfs
from storage.drivers.image import Image
from storage.drivers.simple import Local, Memory
from storage.errors import StorageFailure
from storage.project_files import ProjectFiles
from storage.volumes import LocalVolumes
from tests.storage.archives import fill, one_entry
from tests.storage.layers import DIGESTS, USER, layer

pytestmark = pytest.mark.root

DRIVERS = {"local": Local, "memory": Memory, "ext4": Image, "xfs": Image, "btrfs": Btrfs}


@pytest.fixture
def outside(tmp_path):
    """A folder of the host, which must stay as it is."""
    folder = tmp_path / "outside"
    (folder / "data").mkdir(parents=True)
    (folder / "key").write_text("secret")
    yield folder
    assert sorted(each.name for each in folder.rglob("*")) == ["data", "key"]
    assert (folder / "key").read_text() == "secret"


@pytest.fixture
def mounted(tmp_path):
    made = []

    def make(kind):
        storage = {"driver": "image", "file_system": kind} if DRIVERS[kind] in (Image, Btrfs) else {"driver": kind}
        volume = Volume(meta={"id": "v1"}, storage={**storage, "size_bytes": 300 << 20})
        made.append(driver := DRIVERS[kind](volume, tmp_path / "v1", tmp_path / "mount"))
        driver.folder.mkdir()
        trio.run(driver.create)
        trio.run(driver.mount)
        return driver

    yield make
    for driver in made:
        trio.run(driver.unmount)
        trio.run(driver.delete)


def prepare(tmp_path, mount, **more):
    volumes = LocalVolumes(tmp_path / "volumes")
    return trio.run(lambda: volumes.prepare("task", "shop", mount_plan.plan([mount]), {"data": "v1"}, **more))


@pytest.mark.parametrize("kind", [tarfile.SYMTYPE, tarfile.REGTYPE, tarfile.FIFOTYPE])
@pytest.mark.parametrize("name", [".", "./", "/"])
def test_an_archive_whose_top_is_not_a_folder_is_refused(tmp_path, outside, kind, name):
    data = tmp_path / "v1/data"
    (data / "old").mkdir(parents=True)
    with pytest.raises(StorageFailure, match="top entry"):
        fill(data, one_entry(name, kind, outside), replace=True)
    assert [each.name for each in data.iterdir()] == ["old"]


@pytest.mark.parametrize("kind", [tarfile.SYMTYPE, tarfile.REGTYPE, tarfile.FIFOTYPE])
def test_project_files_whose_top_is_not_a_folder_are_refused(tmp_path, outside, kind):
    files, before = ProjectFiles(tmp_path / "files"), (outside / "key").stat().st_mtime_ns
    with pytest.raises(StorageFailure, match="must be a folder"):
        files.unpack(DIGESTS[0], USER, io.BytesIO(one_entry("files", kind, outside)), 0)
    assert not os.path.lexists(files.path(DIGESTS[0], USER))
    assert (outside / "key").stat().st_mtime_ns == before


@pytest.mark.parametrize("read_only", [False, True])
@pytest.mark.parametrize("file", ["link", "folder", ""])
def test_a_project_mount_is_a_folder_or_the_one_regular_file(tmp_path, outside, file, read_only):
    content = layer({"link": f">{outside}/key", "folder/": ""})
    top = ProjectFiles(tmp_path / "files").unpack(DIGESTS[0], USER, content, 0)
    if not file:  # as an earlier version may have unpacked it
        top.rename(top.with_name("moved"))
        top.symlink_to(outside)
    shipped = {"digest": DIGESTS[0], "file": file}
    mount = Mount(kind=Mount.KIND_SHIPPED, target="/a", shipped=shipped, read_only=read_only)
    with pytest.raises(StorageFailure, match="must be a"):
        prepare(tmp_path, mount, files={DIGESTS[0]: top})


@pytest.mark.parametrize("claimed", [False, True])
@pytest.mark.parametrize(
    "more", [{}, {"subpath": "data"}, {"subpath": "new", "make_subpath": True}, {"shipped": {"digest": DIGESTS[0]}}]
)
def test_a_volume_whose_folder_is_a_link_is_not_mounted(tmp_path, outside, claimed, more):
    data = tmp_path / "volumes/v1/data"
    data.parent.mkdir(parents=True)
    data.symlink_to(outside)
    files = {DIGESTS[0]: ProjectFiles(tmp_path / "files").unpack(DIGESTS[0], USER, layer({"a": "1"}), 0)}
    mount = Mount(kind=Mount.KIND_VOLUME, source="data", target="/a", **more)
    with pytest.raises(StorageFailure, match="is a symbolic link"):
        prepare(tmp_path, mount, files=files, opened={"data": data} if claimed else {})


@pytest.mark.parametrize("kind", DRIVERS)
def test_no_driver_opens_a_volume_whose_folder_is_a_link(mounted, outside, kind):
    driver = mounted(kind)
    driver.data.rmdir()
    driver.data.symlink_to(outside)
    with pytest.raises(StorageFailure, match="is a symbolic link"):
        trio.run(driver.mount)


def test_subvolumes_of_a_received_image_are_not_links(mounted, outside):
    driver = mounted("btrfs")
    subprocess.run(["btrfs", "-q", "subvolume", "delete", driver.mount_point / "live"], check=True)
    for name in ("live", "monday"):
        (driver.mount_point / name).symlink_to(outside)
    with pytest.raises(StorageFailure, match="is a symbolic link"):
        trio.run(driver.mount)
    for use in (driver.data_at, lambda name: driver.sender(name, ""), lambda name: trio.run(driver.restore, name)):
        with pytest.raises(StorageFailure, match="is a symbolic link"):
            use("monday")


@pytest.mark.parametrize("name", ["shipped.pb", "shipped.pb.new", ".data.filling", ".data.filled", ".data.importing"])
def test_links_beside_the_folder_are_not_followed(tmp_path, outside, name):
    data = tmp_path / "v1/data"
    data.mkdir(parents=True)
    data.with_name(name).symlink_to(outside / "key" if name.startswith("shipped") else outside)
    files = {DIGESTS[0]: ProjectFiles(tmp_path / "files").unpack(DIGESTS[0], USER, layer({"a": "1"}), 0)}
    mount = Mount(kind=Mount.KIND_VOLUME, source="data", target="/a", shipped={"digest": DIGESTS[0]})
    (prepared,) = prepare(tmp_path, mount, files=files, opened={"data": data})
    assert [each.name for each in data.iterdir()] == ["a"]
    assert prepared.identity == (data.stat().st_dev, data.stat().st_ino)
    fill(data, one_entry("b", tarfile.REGTYPE), replace=True)
    assert [each.name for each in data.iterdir()] == ["b"]
