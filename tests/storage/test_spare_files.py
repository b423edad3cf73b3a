"""Records are written on a file system without a free block or inode."""

from __future__ import annotations

import contextlib
import itertools
import os
import subprocess

import pytest

from proto.process import durable
from storage import spare_files

pytestmark = pytest.mark.root


@pytest.fixture(params=["ext4", "xfs"])
def pool(request, tmp_path):
    image, folder = tmp_path / "image", tmp_path / "pool"
    folder.mkdir()
    subprocess.run(["truncate", "--size", "300M" if request.param == "xfs" else "8M", image], check=True)
    subprocess.run([f"mkfs.{request.param}", "-q", image], check=True)
    subprocess.run(["mount", "-o", "loop", image, folder], check=True)
    yield folder
    subprocess.run(["umount", folder], check=True)
    image.unlink()


def fill(pool) -> None:
    with (pool / "filler").open("ab", 0) as file:
        for size in (1 << 20, 1 << 10):
            with contextlib.suppress(OSError):
                while True:
                    os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, size)
    with contextlib.suppress(OSError):
        for number in itertools.count(len(os.listdir(pool))):  # noqa: PTH208
            (pool / f"filler-{number}").write_text("x")


def test_a_record_is_written_again_and_again_and_used_spares_are_restocked(pool):
    (folder := pool / "volume").mkdir()
    spare_files.restock(pool)
    fill(pool)
    with pytest.raises(OSError, match="No space left"):
        durable.write(folder / "claim.json", b"0")
    for number in range(2 * spare_files.FILES, 0, -1):
        spare_files.write_record(folder / "claim.json", b"x" * number)
        assert (folder / "claim.json").read_bytes() == b"x" * number
    spare_files.restock(pool)
    assert all(path.stat().st_size for path in (pool / spare_files.FOLDER).glob("[0-9]*"))
    for path in pool.glob("filler*"):
        path.unlink()
    os.sync()
    spare_files.restock(pool)
    assert len([*(pool / spare_files.FOLDER).glob("[0-9]*")]) == spare_files.FILES


def test_without_a_spare_file_the_old_record_stays(pool):
    (folder := pool / "volume").mkdir()
    spare_files.write_record(folder / "claim.json", b"old")
    fill(pool)
    with pytest.raises(OSError, match="No space left"):
        spare_files.write_record(folder / "claim.json", b"new")
    assert (folder / "claim.json").read_bytes() == b"old"
