"""Compares fio in a task with fio on the file system that holds the volumes.

A "side" is a system under test, a "bar" is a result's target, and a "lab" is a test cluster on this machine.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from bench.fairway_side import FairwaySide
from bench.programs import output_of
from bench.size import sized  # sized(a, b) is a in a real run, and b in a smoke test
from bench.table import Row, quotient
from bench.volume.tasks import PATH, Definition, VolumeTask, image
from lab import debian_packages
from lab.images import base_root
from lab.layout import LabError

RUNS = sized(5, 1)
RUN_SECONDS = 1
FILE_MIB = sized(512, 8)
VOLUMES: dict[str, Definition] = {"local": {}, "xfs": image("xfs", "3g"), "btrfs": image("btrfs", "3g")}
RATIOS_MIN = {"local": 0.95, "xfs": 0.95, "copied-ext4": 0.5}
POINT_SECONDS = sized(5, 2)  # the time between two replication snapshots ("points")

Runner = Callable[..., str]  # runs a command where PATH is the folder to measure


@dataclass(frozen=True)
class Workload:
    name: str
    options: str


_TIMED = f"--time_based --runtime={RUN_SECONDS}"
_DIRECT = f"{_TIMED} --direct=1 --ioengine=libaio --iodepth=16"
# Reads come first: random writes fragment the file on btrfs. fio drops the file from the cache before each pass.
WORKLOADS = (
    Workload("sequential read, direct", f"--rw=read --bs=1m {_DIRECT}"),
    Workload("sequential read, buffered", f"--rw=read --bs=1m {_TIMED}"),
    Workload("random write, direct", f"--rw=randwrite --bs=4k {_DIRECT}"),
    Workload("random write, buffered", "--rw=randwrite --bs=4k --io_size=128m --end_fsync=1"),
    Workload("random write, each synced", f"--rw=randwrite --bs=4k --fdatasync=1 {_TIMED}"),
)


def by_workload() -> Iterator[Row]:
    yield from _measure(VOLUMES, WORKLOADS, host_count=1)


def with_a_copy() -> Iterator[Row]:
    """Measures volumes that are replicated to another host.

    Each run lasts from one replication snapshot to the next, so it includes a transfer.
    """
    synced_workload = Workload(WORKLOADS[-1].name, f"{WORKLOADS[-1].options} --runtime={POINT_SECONDS}")
    for name in ("ext4", "btrfs"):
        volume = image(name, "3g", copies=1, interval=f"{2 * POINT_SECONDS}s")
        yield from _measure({f"copied-{name}": volume}, [synced_workload], host_count=3)


def _measure(volumes: Mapping[str, Definition], workloads: Sequence[Workload], host_count: int) -> Iterator[Row]:
    tree = debian_packages.unpack_packages("fio", ["fio"])
    root = base_root()
    debian_packages.add_program(root, tree / "usr/bin/fio", "usr/bin/fio", tree)
    root.folders[PATH.lstrip("/")] = 0o755
    with FairwaySide(root, host_count) as side:
        bare_root = side.lab.paths.state / "bare"
        root.write_to(bare_root)
        runners: dict[str, Runner] = {"bare": lambda *command: output_of(["chroot", str(bare_root), *command], "fio")}
        for name, volume in volumes.items():
            task = VolumeTask(side, name, volume)
            task.start()
            runners[name] = task.run
        for runner in runners.values():
            _fio(runner, "--rw=write --bs=1m --end_fsync=1")
        for workload in workloads:
            yield from _compare(runners, workload)
        if problems := [
            volume["problems"]
            for volume in json.loads(side.fairway("volume", "ls", "-o", "json"))
            if volume["problems"]
        ]:
            raise LabError(f"the figures do not count, since a volume has problems: {problems}")


def _compare(runners: dict[str, Runner], workload: Workload) -> Iterator[Row]:
    names = list(runners)
    rates: dict[str, list[float]] = {name: [] for name in names}
    for _ in range(RUNS):
        for name in names:
            rates[name].append(_fio(runners[name], workload.options))
        names.append(names.pop(0))
    for name in runners:
        if name == "bare":
            continue
        ratio = quotient(rates[name], rates["bare"])
        ratio_min = RATIOS_MIN.get(name)
        bar = f"at least {ratio_min}" if ratio_min else ""
        met = (ratio or 0) >= ratio_min if ratio_min else None
        yield Row(f"{workload.name}: {name}", "MB/s", rates[name], "bare", rates["bare"], "of bare", ratio, bar, met)


def _fio(runner: Runner, options: str) -> float:
    """Returns fio's rate in MB/s. It flushes the disk afterwards, so that writeback does not slow the next run."""
    fio = f"fio --name=file --directory={PATH} --size={FILE_MIB}m --disk_util=0 --output-format=json {options}"
    (job,) = json.loads(runner("sh", "-ec", f"{fio}; sync {PATH}/file.0.0"))["jobs"]
    return float(job["read"]["bw_bytes"] + job["write"]["bw_bytes"]) / 1e6
