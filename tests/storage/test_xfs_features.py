"""An xfs image of any host mounts on the oldest supported kernel."""

from __future__ import annotations

from pathlib import Path

import pytest
import trio

from spec.volumes.storage import XFS
from storage.drivers.image import make_file_system, xfs_options
from storage.mounting import Command


@pytest.mark.parametrize(
    ("version", "turned_off"),
    [
        ("5.13.0", []),
        ("6.1.0", ["nrext64=0"]),
        ("6.6.0", ["nrext64=0"]),
        ("6.13.0", ["nrext64=0", "exchange=0", "parent=0", "metadir=0"]),
        ("7.0.1", ["nrext64=0", "exchange=0", "parent=0", "metadir=0"]),
    ],
)
def test_new_features_are_off_where_mkfs_knows_them(version: str, turned_off: list[str]) -> None:
    assert xfs_options(f"mkfs.xfs version {version}\n")[1::2] == turned_off


def test_an_image_is_made_with_those_options(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    commands: list[Command] = []

    async def run(command: Command) -> str:
        commands.append(command)
        return "mkfs.xfs version 6.6.0\n"

    monkeypatch.setattr("storage.drivers.image.run", run)
    trio.run(make_file_system, XFS, tmp_path / "image")
    assert "nrext64=0" in commands[-1]
