"""The comparison of mounts does not reject a container in which one mount hides another."""

from __future__ import annotations

from pathlib import Path

import pytest

from runtime.model import BindMount, RuntimeSettings
from runtime.runtime import Runtime
from tests.runtime.conftest import drive, output_of, request_for

pytestmark = pytest.mark.root


def test_a_checked_mount_may_be_hidden_by_a_later_one(settings: RuntimeSettings, image, tmp_path: Path) -> None:
    mounts = []
    for name, target in (("outer", "/a"), ("hidden one", "/a/b"), ("upper", "/a/link")):
        (folder := tmp_path / name).mkdir()
        mounts.append(BindMount(folder, target, identity=(folder.stat().st_dev, folder.stat().st_ino)))
    (tmp_path / "outer/b").mkdir()
    (tmp_path / "outer/link").symlink_to("b")
    (tmp_path / "upper/seen").touch()

    async def body(runtime: Runtime) -> None:
        assert await output_of(runtime, request_for(image, "ls", "/a/b", mounts=tuple(mounts))) == (0, "seen")

    drive(settings, body)
