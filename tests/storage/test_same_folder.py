"""All tasks that mount a volume see the same files, whenever they start."""

from __future__ import annotations

import contextlib
import os
from pathlib import Path

import pytest
import trio

from proto.objects_pb2 import Mount
from storage import mount_plan, population, project_apply
from storage.project_files import ProjectFiles
from storage.volumes import LocalVolumes
from tests.storage.layers import DIGESTS, USER, layer


@pytest.fixture
def start(tmp_path):
    """Prepares a task's mount and returns a path that stays with its inode, as the mount would."""
    volumes, files = LocalVolumes(tmp_path / "volumes"), ProjectFiles(tmp_path / "files")
    subpaths = set()

    def start(image=None, project=None, version=0, **more):
        mount, unpacked = Mount(kind=Mount.KIND_VOLUME, source="data", target="/data", **more), {}
        if project is not None:
            mount.shipped.digest = DIGESTS[version]
            unpacked = {DIGESTS[version]: files.unpack(DIGESTS[version], USER, layer(project), 0)}
        subpaths.update([mount.subpath] if mount.subpath else [])
        needs, known = mount_plan.plan([mount]), {"subpaths": {"v1": subpaths}} if subpaths else {}
        (found,) = trio.run(lambda: volumes.prepare("task", "shop", needs, {"data": "v1"}, files=unpacked, **known))
        if found.wants_image_content and image is not None:
            population.populate(found.source, image, "/data")
        stack.callback(os.close, held := os.open(found.source, os.O_PATH))
        return Path(f"/proc/self/fd/{held}")

    with contextlib.ExitStack() as stack:
        yield start


def image_with(tmp_path, *names):
    (tmp_path / "image/data").mkdir(parents=True)
    for name in names:
        (tmp_path / "image/data" / name).write_text(name)
    return tmp_path / "image"


@pytest.mark.parametrize("names", [(), ("a", "b")])
@pytest.mark.parametrize("no_copy", [False, True])
def test_files_of_an_image_go_into_the_folder_that_a_task_already_has(start, tmp_path, names, no_copy):
    first, second = start(no_copy=no_copy), start(image_with(tmp_path, *names))
    assert first.samefile(second)
    assert sorted(each.name for each in first.iterdir()) == [*names]


def test_first_files_that_were_interrupted_are_completed(start, tmp_path, monkeypatch):
    rename_with, image = population.rename_with, image_with(tmp_path, "a", "b", "c")

    def once(*arguments):
        rename_with(*arguments)
        raise KeyboardInterrupt

    with monkeypatch.context() as patched, pytest.raises(KeyboardInterrupt):
        patched.setattr(population, "rename_with", once)
        start(image)
    assert sorted(each.name for each in start(no_copy=True).iterdir()) == ["a", "b", "c"]


@pytest.mark.root
def test_a_mounted_file_follows_the_project_in_place(start):
    first = start(project={"app.ini": "the first"}, subpath="app.ini")
    second = start(project={"app.ini": "second"}, version=1, subpath="app.ini")
    assert first.samefile(second)
    assert first.read_text() == "second"


@pytest.mark.root
@pytest.mark.parametrize("version", [0, 1])
def test_a_half_rewritten_file_is_repaired(start, monkeypatch, version):
    projects = [{"app.ini": "first"}, {"app.ini": "second"}]
    first = start(project=projects[0], subpath="app.ini")

    def half(source, entry, target):
        os.write(target, b"se")
        os.close(target)
        raise KeyboardInterrupt

    with monkeypatch.context() as patched, pytest.raises(KeyboardInterrupt):
        patched.setattr(project_apply, "_copy", half)
        start(project=projects[1], version=1)
    start(project=projects[version], version=version)
    assert first.read_text() == projects[version]["app.ini"]


@pytest.mark.root
@pytest.mark.parametrize("later", [{}, {"spool": "now a file"}])
def test_a_mounted_folder_outlives_its_removal_from_the_project(start, later):
    first = start(project={"spool/": "", "spool/in/": ""}, subpath="spool/in")
    assert first.samefile(start(project=later, version=1, subpath="spool/in", make_subpath=True))


def test_tasks_that_start_at_once_all_get_all_first_files(tmp_path):
    image, volumes = image_with(tmp_path, *map(str, range(200))), LocalVolumes(tmp_path / "volumes")
    needs, seen = mount_plan.plan([Mount(kind=Mount.KIND_VOLUME, source="data", target="/data")]), []

    async def one():
        (found,) = await volumes.prepare("task", "shop", needs, {"data": "v1"})
        if found.wants_image_content:
            await trio.to_thread.run_sync(population.populate, found.source, image, "/data")
        seen.append((found.identity[1], found.source.stat().st_ino, len([*found.source.iterdir()])))

    async def many():
        async with trio.open_nursery() as nursery:
            for _ in range(8):
                nursery.start_soon(one)

    trio.run(many)
    assert seen == [(seen[0][0], seen[0][0], 200)] * 8
