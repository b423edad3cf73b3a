"""Measures what a volume adds to a task's start, by driver, number of files and number of other volumes.

A "side" is a system under test, a "bar" is a result's target, and a "lab" is a test cluster on this machine.
"""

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
from bench.size import sized  # sized(a, b) is a in a real run, and b in a smoke test
from bench.table import Row
from bench.volume.tasks import PATH, WAIT_SECONDS_MAX, Definition, VolumeTask, image
from daemon.agent.volumes.primary import IDLE_S
from lab.images import base_root
from proto.control_pb2_grpc import ControlStub
from proto.standalone_pb2 import CreatePartRequest, StandalonePart
from proto.storage_pb2 import Storage

RUNS = sized(5, 1)
FILE_COUNT, FILES_AT_ONCE = sized((1_000_000, 100_000), (100, 100))
LATER_MS_MAX = 100  # how much slower a start on a full volume may be than on an empty one
VOLUME_COUNT, IMAGE_COUNT = sized((1000, 100), (4, 1))
CPU_MS_MAX = 100
REST_SECONDS = IDLE_S + 0.3  # pause after a stop, so that every start has to mount the volume again
OWNER = "999:999"
DRIVERS: dict[str, Definition] = {
    "local": {},
    **{f"image ({name})": image(name, "1g") for name in ("ext4", "xfs", "btrfs")},
    "memory": {"driver": "memory", "x-fairway": {"size": "1g"}},
    "block": {"driver": "block"},
}
# Volumes that set an owner, by name.
OWNED: dict[str, Definition] = {"local": {"x-fairway": {"owner": OWNER}}, "xfs": image("xfs", "3g", owner=OWNER)}


def by_driver() -> Iterator[Row]:
    volumes = {"none": None, **DRIVERS}
    start_ms: dict[str, list[float]] = {name: [] for name in volumes}
    with _raw_device() as device, FairwaySide(base_root()) as side:
        with (side.lab.paths.host_state("host-1") / "etc/fairwayd.toml").open("a") as file:
            file.write(f'[[storage.pools]]\nname = "raw"\npath = "{device}"\n')
        side.restart_daemons()
        _cycle(VolumeTask(side, "warm-up", None))
        for run in range(RUNS):
            for number, (name, volume) in enumerate(volumes.items()):
                task = VolumeTask(side, f"new-{run}-{number}", volume)
                start_ms[name].append(task.start())
                task.remove()
    for name in DRIVERS:
        yield _difference(f"create, mount, start: {name}", start_ms[name], "no volume", start_ms["none"])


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
    """Times starts on a volume with many files. All are in the top folder, so even listing it would add time."""
    for name, volume in OWNED.items():
        with FairwaySide(base_root()) as side:
            empty_task = VolumeTask(side, "empty", volume)
            full_task = VolumeTask(side, "full", volume)
            full_task.start()
            for first in range(0, FILE_COUNT, FILES_AT_ONCE):
                full_task.run("sh", "-ec", f"cd {PATH}; seq {first + 1} {first + FILES_AT_ONCE} | xargs touch")
            full_task.run("sync", "-f", PATH)
            full_task.stop()
            _cycle(empty_task)
            full_ms, empty_ms = map(
                list, zip(*((_cycle(full_task), _cycle(empty_task)) for _ in range(RUNS)), strict=True)
            )
        met = statistics.median(full_ms) - statistics.median(empty_ms) <= LATER_MS_MAX
        yield _difference(
            f"start on {FILE_COUNT:,} files: {name}", full_ms, "empty", empty_ms, f"at most {LATER_MS_MAX} more", met
        )


def by_volumes() -> Iterator[Row]:
    with FairwaySide(base_root()) as side:
        tasks = {name: VolumeTask(side, name, volume) for name, volume in {"none": None, **OWNED}.items()}
        baseline_ms = {name: _daemon_ms(side, partial(_cycle, task)) for name, task in tasks.items()}
        idle_ms = _daemon_ms(side, _rest)
        _add_volumes(side)
        for name, task in tasks.items():
            cpu_ms = _daemon_ms(side, partial(_cycle, task))
            label = f"daemon CPU of start and stop, {VOLUME_COUNT:,} volumes: {name}"
            met = statistics.median(cpu_ms) < CPU_MS_MAX
            yield _difference(label, cpu_ms, "without them", baseline_ms[name], f"under {CPU_MS_MAX} in all", met)
        yield _difference("of which idle", _daemon_ms(side, _rest), "without them", idle_ms)


def _add_volumes(side: FairwaySide) -> None:
    """Creates VOLUME_COUNT volumes that belong to no app. The API calls such a volume a "standalone part"."""
    with grpc.insecure_channel(f"unix:{side.lab.socket('host-1')}") as channel:
        control = ControlStub(channel)
        for number in range(VOLUME_COUNT):
            storage = Storage(driver="image", size_bytes=16 << 20) if number < IMAGE_COUNT else Storage(owner=OWNER)
            part = StandalonePart(name=f"other-{number}", storage=storage, node="host-1")
            control.CreatePart(CreatePartRequest(part=part), timeout=WAIT_SECONDS_MAX)

    def all_created() -> bool:
        return all(row["created"] for row in json.loads(side.fairway("volume", "ls", "-o", "json")))

    wait(all_created, "the host has all volumes", WAIT_SECONDS_MAX, poll_seconds=1)


def _daemon_ms(side: FairwaySide, action: Callable[[], object]) -> list[float]:
    """Returns the CPU milliseconds that fairwayd uses for each run of `action`, as leader and as the task's host."""
    pids = side.daemon_pids()["fairwayd"]
    cpu_ms = []
    action()
    for _ in range(RUNS):
        before_seconds = cpu_seconds(pids)
        action()
        cpu_ms.append((cpu_seconds(pids) - before_seconds) * 1000)
    return cpu_ms


def _cycle(task: VolumeTask) -> float:
    """Starts and stops the task, and returns the milliseconds that the start took."""
    start_ms = task.start()
    task.stop()
    _rest()
    return start_ms


def _rest() -> None:
    time.sleep(REST_SECONDS)


def _difference(
    label: str, values: list[float], peer_name: str, peer_values: list[float], bar: str = "", met: bool | None = None
) -> Row:
    return Row(
        label,
        "ms",
        values,
        peer_name,
        peer_values,
        "more",
        statistics.median(values) - statistics.median(peer_values),
        bar,
        met,
    )
