"""Measures how soon all load balancers drop a killed container, and a host's CPU for 1,000 services of 10 tasks.

A "side" is a system under test, a "bar" is a result's target, and a "lab" is a test cluster on this machine.
"""

from __future__ import annotations

import contextlib
import json
import math
import re
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Sequence
from typing import Any

from bench.fairway_side import FairwaySide
from bench.programs import output_of
from bench.size import sized  # sized(a, b) is a in a real run, and b in a smoke test
from bench.table import Report, Row
from lab.images import base_root
from lab.layout import LabError
from proto import objects_pb2

HOSTS = 3
REPLICAS = 9
KILLS = sized(34, 1)  # each kill gives 3 samples; enough that the 99th percentile is not the maximum
GONE_MS_MAX = 500.0
CHANGE_MS_MAX = 10.0
SCALE_RUNS = sized(3, 1)
WAIT_SECONDS_MAX = 60.0
SETTLE_SECONDS = 0.2  # an nftables transaction is taken to be over after this long without output
_APP = """name: endpoints
services:
  web:
    image: bench:1
    command: [sleep, '1000000']
    stop_grace_period: 0s
    deploy: {replicas: %d, restart_policy: {delay: 100ms, window: 1s}}
"""
# nft monitor: "add element inet fairway_fw backends { 10.120.0.1 . 0x00000002 : 10.112.1.5 }"
_LINE = re.compile(r"(?P<verb>add|delete) element \S+ \S+ backends \{ (?P<key>[^:]+) : (?P<backend>\S+) \}")
_MAP_ELEMENT = re.compile(r"([\d.]+ \. 0x[0-9a-f]+|[\d.]+ \. \d+) : ([\d.]+)")


class Watch:
    """Follows one host's backend map with `nft monitor`."""

    def __init__(self, side: FairwaySide, host: str) -> None:
        self._lock = threading.Lock()
        self._entries: dict[str, str] = {}  # map key (VIP and index) -> backend address
        self._removed_at_s: dict[str, float] = {}  # backend -> when its last map entry was removed
        self._process = side.lab.popen(
            host,
            ["stdbuf", "-oL", "nft", "monitor", "elements"],
            stdout=subprocess.PIPE,
            stdin=subprocess.DEVNULL,
            text=True,
        )
        threading.Thread(target=self._follow, daemon=True).start()
        time.sleep(SETTLE_SECONDS)
        listing = side.lab.run_in(host, ["nft", "list", "table", "inet", "fairway_fw"]).stdout
        table = listing.partition("map backends {")[2].partition("\n\t}")[0]
        with self._lock:
            self._entries |= {_slot(key): backend for key, backend in _MAP_ELEMENT.findall(table)}

    def _follow(self) -> None:
        assert self._process.stdout is not None
        for line in self._process.stdout:
            now_s = time.monotonic()
            match = _LINE.search(line)
            if match is None:
                continue
            with self._lock:
                if match["verb"] == "add":
                    self._entries[_slot(match["key"])] = match["backend"]
                elif self._entries.get(_slot(match["key"])) == match["backend"]:
                    del self._entries[_slot(match["key"])]
                    self._removed_at_s[match["backend"]] = now_s

    def gone_s(self, backend: str) -> float | None:
        """Returns when the backend's last map entry was removed, or None while it has one."""
        with self._lock:
            return None if backend in self._entries.values() else self._removed_at_s.get(backend)

    def has(self, backend: str) -> bool:
        with self._lock:
            return backend in self._entries.values()

    def close(self) -> None:
        self._process.kill()
        self._process.wait()


def _slot(key: str) -> str:
    """Normalises a key, so that "10.120.0.1 . 0x00000002" equals "10.120.0.1 . 2"."""
    vip, _, number = key.strip().partition(" . ")
    return f"{vip} {int(number, 0)}"


def measure(sides: Sequence[str]) -> Report:
    """Runs the benchmark. It has no peer, so `sides` is ignored."""
    removal_ms = _measure_kills()
    scale_runs = [_measure_scale() for _ in range(SCALE_RUNS)]
    report = Report(
        "endpoints", f"Balancers that follow: {KILLS} kills on {HOSTS} hosts; {SCALE_RUNS} runs of the rest"
    )
    p99_ms = sorted(removal_ms)[math.ceil(len(removal_ms) * 0.99) - 1]
    row = Row(
        "container killed to gone from a host's balancer, p50", "ms", [statistics.median(removal_ms)], "", [], "", None
    )
    report.rows.append(row)
    bar = f"at most {GONE_MS_MAX:g} ms"
    row = Row("the same, p99", "ms", [p99_ms], "worst", [max(removal_ms)], "", None, bar, p99_ms <= GONE_MS_MAX)
    report.rows.append(row)
    full_load_ms = [run["whole"]["all"] * 1000 for run in scale_runs]
    kernel_ms = [run["whole"]["plan_and_kernel"] * 1000 for run in scale_runs]
    report.rows.append(
        Row("1,000 services x 10 from nothing", "ms", full_load_ms, "of it plan, kernel", kernel_ms, "", None)
    )
    change_ms = [run["change"]["all"] * 1000 for run in scale_runs]
    kernel_ms = [run["change"]["plan_and_kernel"] * 1000 for run in scale_runs]
    bar = f"under {CHANGE_MS_MAX:g} ms"
    met = statistics.median(change_ms) < CHANGE_MS_MAX
    report.rows.append(
        Row("one change among them", "ms", change_ms, "of it plan, kernel", kernel_ms, "", None, bar, met)
    )
    report.notes.append(
        "Killed: SIGKILL to the first process, until the host's kernel says that the backend's last slot went.\n"
        "The rest: CPU time, the kernel's included, of all that a host does from the leader's delta on."
    )
    return report


def _measure_kills() -> list[float]:
    with FairwaySide(base_root(), host_count=HOSTS) as side, contextlib.ExitStack() as stack:
        side.deploy("endpoints", _APP % REPLICAS)
        names = {node.meta.id: node.meta.name for node in side.nodes()}
        watches = [stack.enter_context(contextlib.closing(Watch(side, host))) for host in side.lab.hosts()]
        delays_ms: list[float] = []
        kills_by_slot: dict[int, int] = {}
        for _ in range(KILLS):
            task = _next_victim(side, watches, kills_by_slot)
            delays_ms += _kill(side, watches, task, names[task.node_id])
        return delays_ms


def _next_victim(side: FairwaySide, watches: list[Watch], kills_by_slot: dict[int, int]) -> objects_pb2.Task:
    """Waits until every balancer has all tasks, and picks the replica killed least often, to avoid restart backoff."""
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while True:
        balanced_tasks = [
            task
            for task in side.tasks("endpoints")
            if task.status.ready and all(watch.has(task.address) for watch in watches)
        ]
        if len(balanced_tasks) == REPLICAS:  # otherwise the previous restart would be measured too
            victim = min(balanced_tasks, key=lambda task: (kills_by_slot.get(task.slot, 0), task.slot))
            kills_by_slot[victim.slot] = kills_by_slot.get(victim.slot, 0) + 1
            return victim
        if time.monotonic() > deadline:
            raise LabError(f"only {len(balanced_tasks)} of {REPLICAS} tasks are ready after {WAIT_SECONDS_MAX:.0f} s")
        time.sleep(0.1)


def _kill(side: FairwaySide, watches: list[Watch], task: objects_pb2.Task, host: str) -> list[float]:
    """Kills a task, and returns the milliseconds until each host's balancer has removed it."""
    process = subprocess.Popen(
        side.lab.command_in(host, ["sh", "-c", f"read go; kill -9 {task.status.pid}"]),
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        text=True,
    )
    time.sleep(SETTLE_SECONDS)  # lets the shell start, so that only the kill is timed
    started_s = time.monotonic()
    process.communicate("go\n", timeout=WAIT_SECONDS_MAX)
    while any(watch.gone_s(task.address) is None for watch in watches):
        if time.monotonic() - started_s > WAIT_SECONDS_MAX:
            raise LabError(f"{task.meta.name} at {task.address} is still balanced to after {WAIT_SECONDS_MAX:.0f} s")
        time.sleep(0.01)
    return [((watch.gone_s(task.address) or time.monotonic()) - started_s) * 1000 for watch in watches]


def _measure_scale() -> dict[str, Any]:
    """Runs bench.endpoints_scale in its own network namespace, with an unconnected underlay."""
    underlay = (
        "ip link set lo up; ip link add under type veth peer name other; ip addr add 198.51.100.1/24 dev under; "
        "ip link set under up; ip link set other up; "
    )
    command = f"{underlay} exec {sys.executable} -m bench.endpoints_scale"
    timings: dict[str, Any] = json.loads(output_of(["unshare", "--net", "sh", "-ec", command], "bench.endpoints_scale"))
    return timings
