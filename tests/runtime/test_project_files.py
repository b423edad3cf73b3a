"""Files beside a Compose file in containerd: stored as an image, and unpacked for the user of a container."""

from __future__ import annotations

import contextlib
import io
from pathlib import Path

import pytest

from cli.shipping.packing import pack
from proto.formats import shipped_files
from proto.objects_pb2 import ContainerSpec, Resources
from runtime import errors
from runtime.model import ContainerRequest, RuntimeSettings
from runtime.runtime import Runtime
from storage.project_files import Owner, ProjectFiles
from tests.runtime.conftest import drive

pytestmark = pytest.mark.root


def test_files_go_through_containerd_into_a_container(settings: RuntimeSettings, tmp_path: Path) -> None:
    (tmp_path / "conf").mkdir()
    (tmp_path / "conf/app.ini").write_text("colour=blue")
    (tmp_path / "conf/link").symlink_to("app.ini")
    packed = pack(tmp_path / "conf", "./conf")
    archive = tmp_path / "files.tar"
    archive.write_bytes(b"".join(packed.archive()))
    packed.close()
    files = ProjectFiles(tmp_path / "project-files")

    async def body(runtime: Runtime) -> None:
        (image,) = await runtime.images.load_archive(archive)
        assert image.name == shipped_files.image_name(packed.digest)
        assert image.manifest_digest == packed.digest
        blobs = await runtime.images.blobs(packed.digest)
        assert await runtime.images.held([*blobs, packed.digest[:-4] + "beef"]) == dict.fromkeys(blobs, packed.digest)
        layer = io.BytesIO()
        async with contextlib.aclosing(
            runtime.images.read_blob((await runtime.images.blobs(packed.digest))[-1])
        ) as chunks:
            async for data in chunks:
                layer.write(data)
        layer.seek(0)
        folder = files.unpack(packed.digest, Owner(999, 999), layer, 1_000_000)
        assert (folder / "link").read_text() == "colour=blue"
        request = ContainerRequest("files", packed.digest, ContainerSpec(), Resources())
        with pytest.raises(errors.RuntimeFailure):
            await runtime.create(request)
        await runtime.images.remove(packed.digest)

    drive(settings, body)


def test_two_tasks_with_other_users_have_files_of_their_own(tmp_path: Path) -> None:
    (tmp_path / "key").write_text("k")
    (tmp_path / "key").chmod(0o600)
    packed = pack(tmp_path / "key", "./key")
    files = ProjectFiles(tmp_path / "project-files")
    for uid in (0, 999):
        packed.layer.seek(0)
        found = files.unpack(packed.digest, Owner(uid, uid), packed.layer, 0) / "key"
        assert (found.stat().st_uid, found.stat().st_mode & 0o777) == (uid, 0o600)
    packed.close()
