"""What tests/docker_parity has found to differ from Docker, without Docker."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from cli.compose import project
from daemon.agent.tasks import etc_files
from proto.objects_pb2 import ContainerSpec, StringList
from runtime.images import users
from runtime.images.accounts import read_plain_file
from runtime.model import BindMount, LoadedImage, RuntimeSettings, TmpfsMount
from runtime.runtime import Runtime
from tests.runtime.conftest import drive, request_for
from tests.runtime.oci.specs import built, mount


def test_an_empty_word_clears_the_entrypoint() -> None:
    spec = ContainerSpec(entrypoint=StringList(values=[""]), command=StringList(values=["run"]))
    assert built(spec)["process"]["args"] == ["run"]


@pytest.mark.parametrize(("text", "ids"), [("1000:", (1000, 1001)), (":44", (0, 44)), (":", (0, 0))])
def test_a_part_of_user_may_be_empty(text: str, ids: tuple[int, int]) -> None:
    user = users.resolve(text, "root:x:0:0::/root:\napp:x:1000:1001::/:\n", "")
    assert (user.uid, user.gid) == ids


@pytest.mark.parametrize("read_only", [True, False])
def test_read_only_includes_the_files_in_etc(read_only: bool) -> None:
    spec = built(ContainerSpec(read_only=read_only), files=(BindMount(Path("/hosts"), "/etc/hosts"),))
    assert ("ro" in mount(spec, "/etc/hosts")["options"]) == read_only


def test_a_tmpfs_has_the_kernels_default_size_and_may_replace_shm() -> None:
    options = mount(built(mounts=(TmpfsMount("/dev/shm"),)), "/dev/shm")["options"]
    assert not [each for each in options if each.startswith("size=")]


def test_hosts_has_the_short_name_and_extra_hosts_come_first(tmp_path: Path) -> None:
    etc_files.write(tmp_path, "", "box.example.test", "10.0.0.2", [("box", "192.0.2.1")])
    lines = (tmp_path / "hosts").read_text().splitlines()
    assert lines[-3:] == ["ff02::2\tip6-allrouters", "192.0.2.1\tbox", "10.0.0.2\tbox.example.test box"]


def test_a_quota_of_minus_one_is_no_limit(tmp_path: Path) -> None:
    text = "name: shop\nservices: {web: {image: web, cpu_quota: -1}}"
    web = project.parse(text, "compose.yaml", tmp_path, {}).spec.services["web"]
    assert web.resources.cpu_limit_millis == 0


@pytest.mark.root
def test_exec_as_another_user_keeps_groups_and_home_and_sees_new_users(
    settings: RuntimeSettings, image: LoadedImage
) -> None:
    async def body(runtime: Runtime) -> str:
        async def run(script: str, user: str = "") -> str:
            async with await runtime.exec(request.id, ["sh", "-c", script], user=user) as session:
                return b"".join([data async for _, data in session.outputs()]).decode().strip()

        request = request_for(
            image, "sleep", "1000", spec=ContainerSpec(group_add=["77"], environment={"HOME": "/own"})
        )
        await runtime.create(request)
        try:
            await runtime.start(request.id)
            await run("echo new:x:1234:55::/new:/bin/sh >>/etc/passwd")
            return await run("echo $(id -u) $(id -G) $HOME", "new")
        finally:
            await runtime.delete(request.id)

    assert drive(settings, body) == "1234 55 77 /own"


def test_only_plain_files_within_the_container_are_read_for_its_users(tmp_path: Path) -> None:
    (tmp_path / "users").write_text("inside")
    (tmp_path / "link").symlink_to("/users")
    os.mkfifo(tmp_path / "fifo")
    root = os.open(tmp_path, os.O_PATH)
    try:
        assert [read_plain_file(root, name) for name in ("link", "fifo", "missing")] == ["inside", "", ""]
    finally:
        os.close(root)
