"""An xfs image of any host mounts on the oldest supported kernel."""

from __future__ import annotations

import pytest

from storage.drivers.image import xfs_options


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
