"""Discarded data can be deleted from a file system that has no space left."""

from __future__ import annotations

import contextlib
import itertools
from pathlib import Path

import pytest

from storage import erase
from tests.small_disk import small_disk, take_all_blocks


@pytest.mark.root
@pytest.mark.parametrize("file_system, size_mib", [("ext4", 80), ("xfs", 300)])
def test_a_volume_is_removed_from_a_full_disk(tmp_path: Path, file_system: str, size_mib: int) -> None:
    with small_disk(tmp_path, size_mib << 20, file_system) as disk:
        volume = disk / "volumes" / ("v" * 26)
        (volume / "data").mkdir(parents=True)
        (volume / "volume.json").write_text("{}")
        (volume / "data" / "rows").write_bytes(bytes(8 << 20))
        with (disk / "filler").open("ab", 0) as file:
            take_all_blocks(file)
        with contextlib.suppress(OSError):  # leaves no room for a longer name in the folder
            for number in itertools.count():
                (volume.parent / str(number)).hardlink_to(disk / "filler")

        erase.remove_discarded(volume)

        assert not [path for path in volume.parent.iterdir() if path.is_dir()]
