"""The real meter measures what the simulated one is told: folders, deleted files, and the usage of a file system."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from daemon.agent.disk_guard.file_system import FileSystem
from daemon.agent.disk_guard.meter import ENTRIES_AT_ONCE, DiskMeter, Scan
from daemon.agent.disk_guard.model import Amount, Location, LocationInfo
from proto.disk_pb2 import DiskStop
from runtime.walk import DEPTH_MAX
from tests.open_files import open_files
from tests.simulated.contracts.signatures import assert_same_signatures
from tests.simulated.world.disks.meter import FakeDiskMeter
from tests.small_disk import small_disk

MIB = 1 << 20
HOLDER = """
import os, sys, tempfile
file, memory = tempfile.TemporaryFile(dir=sys.argv[1]), os.memfd_create("memory")
for descriptor in (file.fileno(), memory):
    os.posix_fallocate(descriptor, 0, 4 << 20)
os.dup(file.fileno())
print(flush=True)
sys.stdin.read()
"""


def result(scan: Scan) -> Amount:
    try:
        while True:
            next(scan)
    except StopIteration as end:
        return end.value


@pytest.fixture
def meter(tmp_path: Path) -> DiskMeter:
    """The processes of a container are those in the file cgroup.procs of a folder with its name."""
    groups: Any = SimpleNamespace(of=lambda container_id: [tmp_path / container_id])
    return DiskMeter(groups)


@pytest.fixture
def holder(tmp_path: Path) -> Iterator[subprocess.Popen[bytes]]:
    pipe = subprocess.PIPE
    with subprocess.Popen([sys.executable, "-c", HOLDER, tmp_path], stdin=pipe, stdout=pipe) as process:
        process.stdout.readline()
        (tmp_path / "holder").mkdir()
        (tmp_path / "holder/cgroup.procs").write_text(f"{process.pid}\n")
        yield process


def test_the_fake_has_the_real_signatures() -> None:
    assert_same_signatures(FakeDiskMeter, DiskMeter)


def test_a_folder_counts_allocated_blocks_once_and_follows_no_link(meter: DiskMeter, tmp_path: Path) -> None:
    (top := tmp_path / "top/below").mkdir(parents=True)
    (tmp_path / "outside").write_bytes(bytes(8 * MIB))
    (top / "link").symlink_to(tmp_path)
    with (top / "allocated").open("wb") as allocated, (top / "sparse").open("wb") as sparse:
        os.posix_fallocate(allocated.fileno(), 0, 4 * MIB)
        sparse.truncate(1 << 30)
    (top / "again").hardlink_to(top / "allocated")
    size = result(meter.scan_folder(tmp_path / "top"))
    assert (size.bytes // MIB, size.inodes) == (4, 4)
    assert result(meter.scan_folder(tmp_path / "missing")) == result(meter.scan_folder(top / "link")) == Amount()


def test_a_scan_that_is_too_deep_or_given_up_leaves_no_descriptor(meter: DiskMeter, tmp_path: Path) -> None:
    (bottom := tmp_path.joinpath(*"d" * (DEPTH_MAX + 5))).mkdir(parents=True)
    for number in range(2 * ENTRIES_AT_ONCE):
        (bottom.parents[10] / str(number)).touch()
    assert result(meter.scan_folder(tmp_path)).inodes == DEPTH_MAX + 2 * ENTRIES_AT_ONCE
    next(scan := meter.scan_folder(tmp_path))
    assert open_files(below=tmp_path)
    scan.close()
    assert not open_files(below=tmp_path)


def test_many_files_in_one_place_do_not_hold_up_the_others(
    meter: DiskMeter, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    places = {}
    for name, count in (("many", 4 * ENTRIES_AT_ONCE), ("few", 1)):
        (tmp_path / name).mkdir()
        for number in range(count):
            (tmp_path / name / str(number)).touch()
        places[Location(DiskStop.PLACE_VOLUME, name)] = LocationInfo(tmp_path, tmp_path / name, "red", (name,))
    steps = iter(range(1000))
    monkeypatch.setattr(meter, "scan_clock_s", lambda: next(steps) * 0.008)  # two steps fit into a slice
    system = FileSystem(meter, tmp_path, keeps_ballast=False)
    assert [place.id for place in system.measure(places, True, 0).sizes] == ["few"]
    while system.is_measuring:
        system.measure(places, False, 0)
    assert sorted(size.inodes for size in system.history[-1].sizes.values()) == [1, 4 * ENTRIES_AT_ONCE]


def test_deleted_files_count_on_their_own_disk_until_the_container_is_killed(
    meter: DiskMeter, holder: subprocess.Popen[bytes], tmp_path: Path
) -> None:
    size = result(meter.scan_deleted("holder", tmp_path))
    assert size.bytes // MIB == 4
    assert result(meter.scan_deleted("holder", Path("/dev"))).bytes < MIB
    meter.kill("holder")
    assert holder.wait() == -9
    assert result(meter.scan_deleted("holder", tmp_path)) == Amount()


@pytest.mark.root
def test_ballast_takes_space_until_it_is_released(meter: DiskMeter, tmp_path: Path) -> None:
    with small_disk(tmp_path, 64 * MIB) as disk:
        before = meter.usage(disk)
        assert meter.locate(disk / "not/yet")[1] == disk and meter.locate(disk)[0] != meter.locate(tmp_path)[0]
        ballast = meter.ballast(disk, 16 * MIB)
        try:
            trio.run(meter.wait_until, disk, lambda usage: usage.free.bytes <= before.free.bytes - 16 * MIB, 0.01)
            assert meter.usage(disk).used.inodes == before.used.inodes + ballast.amount.inodes
        finally:
            ballast.release()
        assert meter.usage(disk) == before
