"""Measures what a volume adds to a task's start, by driver, number of files and number of other volumes."""

from __future__ import annotations

import contextlib
import json
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial

import grpc

from bench.fairway_side import FairwaySide
from bench.process_cost import cpu_seconds
from bench.programs import output_of, wait
from bench.size import sized
from bench.table import Row
from bench.volume.tasks import PATH, WAIT_SECONDS_MAX, Definition, VolumeTask, image
from daemon.agent.volumes.primary import IDLE_S
from lab.images import base_root
from proto.control_pb2_grpc import ControlStub
from proto.standalone_pb2 import CreatePartRequest, StandalonePart
from proto.storage_pb2 import Storage

RUNS = sized(5, 1)
FILE_COUNT, FILES_AT_ONCE = sized((1_000_000, 100_000), (100, 100))
LATER_MS_MAX = 100
VOLUME_COUNT, IMAGE_COUNT = sized((1000, 100), (4, 1))
CPU_MS_MAX = 100
REST_SECONDS = IDLE_S + 0.3  # after a stop, so that every start has to mount
OWNER = "999:999"
DRIVERS: dict[str, Definition] = {
    "local": {},
    **{f"image ({name})": image(name, "1g") for name in ("ext4", "xfs", "btrfs")},
    "memory": {"driver": "memory", "x-fairway": {"size": "1g"}},
    "block": {"driver": "block"},
}
OWNED: dict[str, Definition] = {"local": {"x-fairway": {"owner": OWNER}}, "xfs": image("xfs", "3g", owner=OWNER)}


def by_driver() -> Iterator[Row]:
    volumes = {"none": None, **DRIVERS}
    found: dict[str, list[float]] = {name: [] for name in volumes}
    with _raw_device() as device, FairwaySide(base_root()) as side:
        with (side.lab.paths.host_state("host-1") / "etc/fairwayd.toml").open("a") as file:
            file.write(f'[[storage.pools]]\nname = "raw"\npath = "{device}"\n')
        side.restart_daemons()
        _cycle(VolumeTask(side, "warm-up", None))
        for run in range(RUNS):
            for number, (name, volume) in enumerate(volumes.items()):
                task = VolumeTask(side, f"new-{run}-{number}", volume)
                found[name].append(task.start())
                task.remove()
    for name in DRIVERS:
        yield _difference(f"create, mount, start: {name}", found[name], "no volume", found["none"])


@contextlib.contextmanager
def _raw_device() -> Iterator[str]:
    with tempfile.NamedTemporaryFile() as file:
        file.truncate(1 << 30)
        device = output_of(["losetup", "--find", "--show", file.name], "losetup").strip()
        try:
            yield device
        finally:
            output_of(["losetup", "--detach", device], "losetup")


def by_files() -> Iterator[Row]:
    """Times starts on a volume with many files. All are in the top folder, so even a listing would show."""
    for name, volume in OWNED.items():
        with FairwaySide(base_root()) as side:
            empty = VolumeTask(side, "empty", volume)
            full = VolumeTask(side, "full", volume)
            full.start()
            for first in range(0, FILE_COUNT, FILES_AT_ONCE):
                full.run("sh", "-ec", f"cd {PATH}; seq {first + 1} {first + FILES_AT_ONCE} | xargs touch")
            full.run("sync", "-f", PATH)
            full.stop()
            _cycle(empty)
            ours, peer = map(list, zip(*((_cycle(full), _cycle(empty)) for _ in range(RUNS)), strict=True))
        met = statistics.median(ours) - statistics.median(peer) <= LATER_MS_MAX
        yield _difference(
            f"start on {FILE_COUNT:,} files: {name}", ours, "empty", peer, f"at most {LATER_MS_MAX} more", met
        )


def by_volumes() -> Iterator[Row]:
    with FairwaySide(base_root()) as side:
        tasks = {name: VolumeTask(side, name, volume) for name, volume in {"none": None, **OWNED}.items()}
        alone = {name: _daemon_ms(side, partial(_cycle, task)) for name, task in tasks.items()}
        idle = _daemon_ms(side, _rest)
        _add_volumes(side)
        for name, task in tasks.items():
            ours = _daemon_ms(side, partial(_cycle, task))
            what = f"daemon CPU of start and stop, {VOLUME_COUNT:,} volumes: {name}"
            met = statistics.median(ours) < CPU_MS_MAX
            yield _difference(what, ours, "without them", alone[name], f"under {CPU_MS_MAX} in all", met)
        yield _difference("of which idle", _daemon_ms(side, _rest), "without them", idle)


def _add_volumes(side: FairwaySide) -> None:
    with grpc.insecure_channel(f"unix:{side.lab.socket('host-1')}") as channel:
        control = ControlStub(channel)
        for number in range(VOLUME_COUNT):
            storage = Storage(driver="image", size_bytes=16 << 20) if number < IMAGE_COUNT else Storage(owner=OWNER)
            part = StandalonePart(name=f"other-{number}", storage=storage, node="host-1")
            control.CreatePart(CreatePartRequest(part=part), timeout=WAIT_SECONDS_MAX)

    def created() -> bool:
        return all(row["created"] for row in json.loads(side.fairway("volume", "ls", "-o", "json")))

    wait(created, "the host has all volumes", WAIT_SECONDS_MAX, poll_seconds=1)


def _daemon_ms(side: FairwaySide, action: Callable[[], object]) -> list[float]:
    """Returns the CPU milliseconds that fairwayd uses for each run of `action`, as leader and as the task's host."""
    pids = side.daemon_pids()["fairwayd"]
    found = []
    action()
    for _ in range(RUNS):
        before_seconds = cpu_seconds(pids)
        action()
        found.append((cpu_seconds(pids) - before_seconds) * 1000)
    return found


def _cycle(task: VolumeTask) -> float:
    """Starts and stops the task, and returns the milliseconds that the start took."""
    start_ms = task.start()
    task.stop()
    _rest()
    return start_ms


def _rest() -> None:
    time.sleep(REST_SECONDS)


def _difference(
    what: str, ours: list[float], peer_name: str, peer: list[float], bar: str = "", met: bool | None = None
) -> Row:
    return Row(what, "ms", ours, peer_name, peer, "more", statistics.median(ours) - statistics.median(peer), bar, met)
