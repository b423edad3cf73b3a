"""Each option of a mount reaches what the runtime is told to mount."""

from __future__ import annotations

from functools import partial

import pytest
import trio

from proto.objects_pb2 import Mount
from storage import mount_plan
from storage.errors import NotAllowed, NotFound
from storage.volumes import AllowedPaths, LocalVolumes, PreparedMount

either_way = pytest.mark.parametrize("read_only", [False, True])


@pytest.fixture
def prepare(tmp_path):
    (tmp_path / "host").mkdir()
    volumes = LocalVolumes(tmp_path / "pool", (tmp_path / "host",))

    def prepare(kind, given=None, **options):
        needs = mount_plan.plan([Mount(kind=kind, target="/there", **options)])
        (made,) = trio.run(partial(volumes.prepare, "task", "shop", needs, {"data": "id"}, **(given or {})))
        assert (made.target, made.read_only) == ("/there", options.get("read_only", made.read_only))
        return made

    return prepare


@either_way
def test_a_tmpfs_has_its_size_mode_and_options(prepare, read_only):
    made = prepare(Mount.KIND_TMPFS, tmpfs_size_bytes=4096, tmpfs_mode=0o750, options=["exec"], read_only=read_only)
    assert made == PreparedMount(
        "/there", None, read_only, tmpfs_size_bytes=4096, tmpfs_mode=0o750, tmpfs_options=("exec",)
    )


@either_way
@pytest.mark.parametrize("no_copy", [False, True])
@pytest.mark.parametrize(("source", "folder"), [("data", "id"), ("", "taken")])
def test_a_volume_gets_the_files_of_the_image_unless_told_not_to(prepare, tmp_path, source, folder, no_copy, read_only):
    given = {"anonymous_ids": {"/there": "taken"}}
    made = prepare(Mount.KIND_VOLUME, given, source=source, no_copy=no_copy, read_only=read_only)
    assert (made.source, made.wants_image_content) == (tmp_path / "pool" / folder / "data", not no_copy)


@either_way
def test_a_subpath_is_made_only_on_request(prepare, tmp_path, read_only):
    mount = partial(prepare, Mount.KIND_VOLUME, source="data", subpath="a/b", read_only=read_only)
    with pytest.raises(NotFound):
        mount()
    assert mount(make_subpath=True).source == tmp_path / "pool/id/data/a/b"


@either_way
def test_a_host_path_has_its_propagation_and_is_made_only_on_request(prepare, tmp_path, read_only):
    mount = partial(prepare, Mount.KIND_BIND, source=str(tmp_path / "host/new"), read_only=read_only)
    with pytest.raises(NotFound):
        mount()
    made = mount(create_host_path=True, propagation="rslave")
    assert (made.source, made.propagation) == (tmp_path / "host/new", "rslave")


def test_a_host_path_is_as_open_as_its_permission(prepare, tmp_path):
    def mount(**paths):
        return prepare(Mount.KIND_BIND, {"allowed": AllowedPaths(configured=False, **paths)}, source=str(host))

    host = tmp_path / "host"
    assert mount(read_only=(host,)).read_only and not mount(writable=(host,)).read_only
    with pytest.raises(NotAllowed):
        mount()


@either_way
def test_a_project_file_is_copied_only_for_writing(prepare, tmp_path, read_only):
    (file := tmp_path / "host/site.conf").write_text("shipped")
    shipped = {"digest": "digest", "file": file.name}
    made = prepare(Mount.KIND_SHIPPED, {"files": {"digest": file.parent}}, shipped=shipped, read_only=read_only)
    assert (made.source.read_text(), made.source == file) == ("shipped", read_only)


@either_way
def test_a_network_volume_is_mounted_with_its_options(prepare, tmp_path, monkeypatch, read_only):
    asked = []
    monkeypatch.setattr("storage.volumes.mount_remote", lambda _folder, _task, need: asked.append(need) or tmp_path)
    options = {"source": "nas.test:/films", "file_system": "nfs", "options": ("noexec",), "read_only": read_only}
    made = prepare(Mount.KIND_REMOTE, **options)
    assert asked == [mount_plan.RemoteNeed(target="/there", **options)]
    assert (made.source, made.flags) == (tmp_path, ("nosuid", "nodev", "noexec"))
