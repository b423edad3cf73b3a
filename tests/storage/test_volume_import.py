"""A volume is filled as a whole or stays as it was."""

from __future__ import annotations

import io
import tarfile
from pathlib import Path

import pytest
import trio

from storage import volume_import
from storage.errors import StorageFailure
from storage.volumes import LocalVolumes
from tests.storage.archives import archive, fill


@pytest.fixture
def volume(tmp_path: Path) -> Path:
    path = tmp_path / "volume/data"
    path.mkdir(parents=True)
    return path


WHOLE = archive(("./", None, 0o700), ("./base", None, 0o750), ("./base/1", b"x" * 5000, 0o4755))


@pytest.mark.root
def test_owners_and_modes_are_kept_also_of_the_folder_itself(volume: Path) -> None:
    fill(volume, WHOLE)
    found = {path: path.stat() for path in (volume, volume / "base", volume / "base/1")}
    assert [oct(info.st_mode & 0o7777) for info in found.values()] == ["0o700", "0o750", "0o4755"]
    assert {(info.st_uid, info.st_gid) for info in found.values()} == {(70, 71)}
    assert [each.name for each in volume.parent.iterdir()] == ["data"]


@pytest.mark.parametrize("length", [0, 100, 512, 1024, 4096, 6656, len(WHOLE) - 10240 + 512])
def test_an_archive_that_broke_off_changes_nothing(volume: Path, length: int) -> None:
    with pytest.raises(StorageFailure):
        fill(volume, WHOLE[:length])
    assert list(volume.iterdir()) == [] and [each.name for each in volume.parent.iterdir()] == ["data"]


@pytest.mark.root
def test_data_is_replaced_only_when_asked(volume: Path) -> None:
    (volume / "old").touch()
    with pytest.raises(StorageFailure):
        fill(volume, WHOLE)
    assert [each.name for each in volume.iterdir()] == ["old"]
    fill(volume, WHOLE, replace=True)
    assert [each.name for each in volume.iterdir()] == ["base"]


@pytest.mark.parametrize("name", ["../out", "./a/../../out", "link/out"])
def test_nothing_gets_out_of_the_volume(volume: Path, name: str) -> None:
    output = io.BytesIO()
    with tarfile.open(fileobj=output, mode="w") as tar:
        link = tarfile.TarInfo("link")
        link.type, link.linkname = tarfile.SYMTYPE, str(volume.parent.parent)
        tar.addfile(link)
        tar.addfile(tarfile.TarInfo(name))
    with pytest.raises(StorageFailure):
        fill(volume, output.getvalue())
    assert not list(volume.parent.parent.glob("**/out"))


@pytest.mark.root
def test_what_an_interrupted_import_left_is_removed(volume: Path) -> None:
    volume_import.unpack_beside(volume, io.BytesIO(WHOLE))
    volumes = LocalVolumes(volume.parent.parent)
    volumes.forget_imports()
    assert [each.name for each in volume.parent.iterdir()] == ["data"]
    trio.run(volumes.list)
    assert [each.name for each in volume.parent.parent.iterdir()] == ["volume"]
