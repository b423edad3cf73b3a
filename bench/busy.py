"""Compares the CPU and memory of the daemon and containerd with Docker's, for 50 tasks with health checks and logs.

When idle, the tasks write an occasional line. Under load, each writes 100 lines a second. Both sides run the checks
with `runc exec`, whose own CPU time counts for neither.
"""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from bench.fairway_side import IMAGE, FairwaySide
from bench.process_cost import cpu_percent, pss_mb
from bench.programs import wait
from bench.size import sized
from bench.swarm import Swarm
from bench.table import Report, Row, quotient
from lab.images import base_root
from lab.layout import LabError

APP = "busy"
TASK_COUNT = sized(50, 2)
CHECK_EVERY_SECONDS = sized(5, 1)
WATCH_SECONDS = 2.0 * CHECK_EVERY_SECONDS  # whole rounds of checks
SETTLE_SECONDS = 2.0
HEALTHY_SECONDS_MAX = 120.0
POLL_SECONDS = 0.5
LINE = "GET /orders/12345 200 1532 bytes in 12 ms for 203.0.113.7 by a client of the shop"
# moment -> (lines that a task writes at once, seconds until the next)
MOMENTS = {"idle": (1, sized(5.0, 0.1)), "under load": (10, 0.1)}


@dataclass(frozen=True)
class Cost:
    """Holds one side's cost under one kind of load."""

    percent: float  # of one core, for the daemon and containerd
    mb: float
    percent_with_shims: float
    mb_with_shims: float
    lines_per_second: float  # that reached the log files


def measure(sides: Sequence[str]) -> Report:
    """Measures one side after the other, on a fresh host for each kind of load."""
    costs: dict[tuple[str, str], Cost] = {}
    for moment, (lines, pause_seconds) in MOMENTS.items():
        # `read -t` waits without starting a process.
        script = f"sleep 1000000 | while :; do {f'echo {LINE}; ' * lines} read -t {pause_seconds} _; done"
        for name, side in (("fairway", _fairway), ("swarm", _swarm)):
            if name in sides:
                costs[name, moment] = side(["sh", "-c", script])
                print(f"{name} {moment}: {costs[name, moment]}", file=sys.stderr, flush=True)
    return _report(costs)


def _fairway(command: list[str]) -> Cost:
    check = {"test": ["CMD-SHELL", "true"], "interval": f"{CHECK_EVERY_SECONDS}s"}
    service = {"image": IMAGE, "command": command, "healthcheck": check, "deploy": {"replicas": TASK_COUNT}}
    with FairwaySide(base_root()) as side:
        side.deploy(APP, json.dumps({"name": APP, "services": {"tasks": service}}))
        logs = Path(f"/proc/{side.daemon_pids()['fairwayd'][0]}/root/var/log/fairway/tasks")
        return _watch("fairwayd", side.daemon_pids, partial(side.ready_count, APP), partial(logs.glob, "*/*.log"))


def _swarm(command: list[str]) -> Cost:
    check = ["--health-cmd", "true", "--health-interval", f"{CHECK_EVERY_SECONDS}s"]
    with Swarm(base_root()) as side:
        side.create(APP, TASK_COUNT, command, check)
        logs = partial(side.folder.glob, "data/containers/*/*-json.log")
        return _watch("dockerd", side.daemon_pids, partial(side.running_count, APP), logs)  # running means healthy


def _watch(
    daemon: str,
    pids: Callable[[], dict[str, list[int]]],
    healthy_count: Callable[[], int],
    logs: Callable[[], Iterable[Path]],
) -> Cost:
    def line_count() -> int:
        return sum(path.read_bytes().count(b"\n") for path in logs())

    wait(lambda: healthy_count() == TASK_COUNT, f"the tasks of {daemon} are healthy", HEALTHY_SECONDS_MAX, POLL_SECONDS)
    time.sleep(SETTLE_SECONDS)
    found = pids()
    daemons = [*found[daemon], *found["containerd"]]
    with_shims = [*daemons, *found["shims"]]
    began = time.monotonic()
    before = line_count()
    percent, percent_with_shims = cpu_percent([daemons, with_shims], WATCH_SECONDS)
    taken = time.monotonic() - began
    written = line_count() - before
    cost = Cost(percent, pss_mb(daemons), percent_with_shims, pss_mb(with_shims), written / taken)
    if not written or healthy_count() != TASK_COUNT:
        raise LabError(f"the tasks of {daemon} wrote nothing or did not stay healthy")
    return cost


def _report(costs: Mapping[tuple[str, str], Cost]) -> Report:
    report = Report("busy", f"{TASK_COUNT} tasks with logs and a health check every {CHECK_EVERY_SECONDS} s")
    for moment in MOMENTS:
        for what, unit, field, bar in (
            ("daemon and containerd", "% of a core", "percent", "below Docker's"),
            ("daemon and containerd", "MB PSS", "mb", "below Docker's"),
            ("with the shims", "% of a core", "percent_with_shims", ""),
            ("with the shims", "MB PSS", "mb_with_shims", ""),
            ("logged", "lines/s", "lines_per_second", ""),
        ):
            both = (costs.get((side, moment)) for side in ("fairway", "swarm"))
            ours, theirs = ([getattr(cost, field)] if cost else [] for cost in both)
            met = ours[0] < theirs[0] if bar and ours and theirs else None
            label = f"{TASK_COUNT} tasks {moment}, {what}"
            ratio = quotient(theirs, ours)
            report.rows.append(Row(label, unit, ours, "docker", theirs, "docker / fairway", ratio, bar, met))
    report.notes.append("Docker: dockerd and its containerd, a service of a swarm of one node, json-file logs.")
    return report
