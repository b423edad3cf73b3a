"""containerd records a layer as unpacked without syncing its files. A power cut would leave them empty for good."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from runtime.model import RuntimeSettings
from runtime.runtime import Runtime
from tests.runtime import image_builder
from tests.runtime.conftest import drive
from tests.runtime.small_disk import DISK_BYTES, small_containerd

pytestmark = pytest.mark.root


def test_an_unpacked_layer_is_on_the_disk(tmp_path: Path) -> None:
    with small_containerd(DISK_BYTES) as server:
        folder = server.folder
        settings = RuntimeSettings(folder / "c.sock", folder / "runc", tmp_path / "logs", tmp_path / "run")
        layer = image_builder.layer({"first": (b"of the image", 0o644)}, {}, {})

        async def body(runtime: Runtime) -> None:
            path = image_builder.oci_layout(tmp_path / "image.tar", "app", layers=[layer])
            await runtime.images.unpack((await runtime.images.load_archive(path))[0].manifest_digest)

        drive(settings, body)
        (file,) = (folder / "root").glob("*.overlayfs/snapshots/*/fs/first")
        (cut := tmp_path / "cut.img").write_bytes((folder / "disk").read_bytes())  # what a power cut leaves
        subprocess.run(["e2fsck", "-fy", cut], check=False, capture_output=True)
        read = ["debugfs", "-R", f"cat {file.relative_to(folder / 'root')}", cut]
        assert subprocess.run(read, check=True, capture_output=True).stdout == b"of the image"
