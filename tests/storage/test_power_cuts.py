"""What Fairway has reported as written is there after a power cut, on a disk that loses unsynced writes."""

from __future__ import annotations

import contextlib
import io
import itertools
import os
from types import SimpleNamespace

import pytest
import trio

from cli.commands.volumes.data import _open_destination
from lab import disk as disks
from proto.objects_pb2 import Mount, Volume
from proto.process import durable
from proto.shipped_pb2 import ProjectFacts
from proto.storage_pb2 import FoundVolume
from storage import beneath, mount_plan, project_record, project_sync, trash, volume_import
from storage.drivers.simple import Local
from storage.population import populate
from storage.project_files import ProjectFiles
from storage.replica import Replica
from storage.volumes import LocalVolumes
from tests.storage.archives import archive
from tests.storage.layers import DIGESTS, USER, layer
from tests.storage.replication import ONE, send
from tests.tiers import scaled

pytestmark = pytest.mark.root

RENAMES = ((volume_import, "rename_with"), (beneath, "rename_with"))


@pytest.fixture(params=itertools.product([64 << 20, disks.XFS_BYTES_MIN], [False, True]), ids=str)
def disk(request, tmp_path):
    """ext4 and xfs, each with and without the last entries of its journal."""
    (size_bytes, commit_journal), path = request.param, tmp_path / "disk"

    def cut():
        disks.stop(path, commit_journal)
        disks.restart(path)

    disks.make(path, size_bytes)
    yield SimpleNamespace(path=path, cut=cut)
    disks.unmount(path)


def texts(folder):
    return {str(each.relative_to(folder)): each.read_text() for each in folder.rglob("*") if each.is_file()}


def test_an_import_and_the_record_of_its_volume(disk):
    volumes = LocalVolumes(disk.path / "volumes")
    data = trio.run(volumes.ensure, "v1", "shop", "data")
    for count in (2, durable.SINGLE_SYNCS_MAX + 1):
        files = {f"base/{number}": f"row of {count}" for number in range(count)}
        content = archive(*((name, text.encode(), 0o644) for name, text in files.items()))
        volume_import.unpack_beside(data, io.BytesIO(content))
        volume_import.put_in_place(data, replace=True)
        volume_import.commit(data)
        disk.cut()
        assert texts(data) == files
    assert [each.name for each in trio.run(volumes.list)] == ["data"]


class PowerCut(BaseException):
    pass


@contextlib.contextmanager
def cut_before(step_count):
    """Ends the block before the sync or rename with this number."""
    steps = itertools.count()

    def counted(function):
        def step(*arguments, **options):
            if next(steps) >= step_count:
                raise PowerCut
            return function(*arguments, **options)

        return step

    with pytest.MonkeyPatch.context() as patch, contextlib.suppress(PowerCut):
        for module, name in ((os, "fsync"), (os, "rename"), (os, "replace"), *RENAMES):
            patch.setattr(module, name, counted(getattr(module, name)))
        yield


def replace_until_cut(data, relative, step_count):
    """Imports sub/row, and stops before the sync or rename with this number. Returns whether it has ended first."""
    volume_import.unpack_beside(data, io.BytesIO(archive(("sub/row", b"new", 0o644))))
    with cut_before(step_count):
        assert volume_import.keep_replaced(data, FoundVolume(id="entry", trash={"id": "a", "path": relative}))
        if relative:
            volume_import.put_path_in_place(data, relative, replace=True)
        else:
            volume_import.put_in_place(data, replace=True)
        volume_import.commit(data)
        volume_import.clean_up(data)
        return True
    return False


@pytest.mark.parametrize("exchanges", scaled([True], [True, False]))
@pytest.mark.parametrize("in_pool", scaled([True], [True, False]))
@pytest.mark.parametrize("relative", scaled([""], ["", "sub"]))
def test_replaced_data_survive_a_cut_at_each_step_of_an_import(disk, monkeypatch, relative, in_pool, exchanges):
    old, new = {"sub/row": "old"}, {"sub/row": "new"}
    if not exchanges:
        for module in (volume_import, beneath):
            monkeypatch.setattr(module, "rename_with", lambda *_: False)
    for step_count in itertools.count():
        volumes = LocalVolumes(top := disk.path / str(step_count))
        data = trio.run(volumes.ensure, "v1", "shop", "data") if in_pool else top / "data"
        durable.make_folder(data / "sub")
        durable.write(data / "sub/row", b"old")
        has_ended = replace_until_cut(data, relative, step_count)
        disk.cut()
        if in_pool:
            volumes.forget_imports()
            trio.run(volumes.list)
            entries = [*filter(trash.pool_note, top.iterdir())]
        else:
            volume_import.clean_up(data)
            entries = [folder for folder, _ in trash.inner(top).values()]
        found = [texts(data), *(texts(each / "data") for each in entries)]
        if has_ended:
            assert found == [new, old]
            break
        if relative and not exchanges and not found[0]:  # between two renames, only the trash has the folder
            assert found[1]["sub/row"] == "old"
        else:
            assert found in ([old], [new, old]), step_count


def test_first_files_and_project_files(disk, tmp_path):
    (tmp_path / "image/data/sub").mkdir(parents=True)
    (tmp_path / "image/data/sub/first").write_text("of the image")
    volumes, project = LocalVolumes(disk.path / "volumes"), ProjectFiles(disk.path / "project-files")
    data = trio.run(volumes.ensure, "v1", "shop", "data")
    populate(data, tmp_path / "image", "/data")
    disk.cut()
    assert texts(data) == {"sub/first": "of the image"}
    for digest, files in zip(DIGESTS, ({"a": "1", "sub/b": "1"}, {"a": "2"}), strict=False):
        unpacked = project.unpack(digest, USER, layer(files, ProjectFacts(merges=True)), 0)
        disk.cut()
        assert texts(unpacked) == files
        needs = mount_plan.plan([Mount(kind=Mount.KIND_VOLUME, source="data", target="/a", shipped={"digest": digest})])
        trio.run(lambda: volumes.prepare("task", "shop", needs, {"data": "v1"}, files={digest: unpacked}))  # noqa: B023
        disk.cut()
        assert texts(data) == {"sub/first": "of the image", **files}
        assert project_record.read(data).digest == digest


@pytest.mark.parametrize("goes_back", scaled([False], [False, True]))
def test_a_cut_at_each_step_of_a_deploy_loses_no_file_and_is_not_taken_for_the_apps_writing(disk, goes_back):
    old, new = {"sub/page": "old", "gone": "photo"}, {"sub/page": "new", "added": "x"}
    project, facts = ProjectFiles(disk.path / "project-files"), ProjectFacts(git=ProjectFacts.GIT_NONE)
    versions = [
        (project.unpack(DIGESTS[n], USER, layer(files, facts), 0), DIGESTS[n]) for n, files in enumerate((old, new))
    ]
    for step_count in itertools.count():
        data = trio.run(LocalVolumes(top := disk.path / str(step_count)).ensure, "v1", "shop", "data")
        project_sync.update_from_project(data, *versions[0])
        has_ended = False
        with cut_before(step_count):
            project_sync.update_from_project(data, *versions[1], note=FoundVolume(id="first"))
            has_ended = True
        disk.cut()
        project_sync.update_from_project(data, *versions[not goes_back], note=FoundVolume(id="second"))
        assert {name: text for name, text in texts(data).items() if ".fairway-" not in name} == (
            old if goes_back else new
        )
        kept = [texts(each / "data") for each in filter(trash.pool_note, top.iterdir())]
        assert (goes_back or old in kept) and not project_record.read(data).written, step_count
        if has_ended:
            break


def test_a_moved_volume(disk, tmp_path):
    volume = Volume(meta={"id": "v1"}, claim={"number": 1})
    source, target = (Replica(Local(volume, pool / "v1", tmp_path / "none")) for pool in (tmp_path, disk.path))
    trio.run(source.activate)
    (source.driver.data / "row").write_text("moved")
    trio.run(send, source, target, ONE)
    disk.cut()
    trio.run(target.activate)
    disk.cut()
    assert texts(target.driver.data) == {"row": "moved"}
    assert trio.run(target.record).primary


def test_an_export_replaces_an_older_file_only_when_it_is_complete(disk):
    path = disk.path / "export.tar"
    with _open_destination(str(path)) as file:
        file.write(b"monday")
    with pytest.raises(ConnectionError), _open_destination(str(path)) as file:
        file.write(b"tues")
        raise ConnectionError
    disk.cut()
    assert path.read_bytes() == b"monday"


def test_old_data_come_back_where_an_import_stopped_between_two_renames(tmp_path, monkeypatch):
    """On a file system that cannot exchange two folders."""
    volumes = LocalVolumes(tmp_path)
    data = trio.run(volumes.ensure, "v1", "shop", "data")
    (data / "row").write_text("old")
    volume_import.unpack_beside(data, io.BytesIO(archive()))

    def unsupported(*_):
        data.with_name(volume_import.STAGING_NAME).joinpath("data").rmdir()  # so that the second rename fails
        return False

    monkeypatch.setattr(volume_import, "rename_with", unsupported)
    with pytest.raises(FileNotFoundError):
        volume_import.put_in_place(data, replace=True)
    assert not os.path.lexists(data)
    volumes.forget_imports()
    assert texts(data) == {"row": "old"}
