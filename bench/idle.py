"""Compares the memory and CPU of fairwayd, idle and with 50 tasks, with dockerd and its containerd.

A "side" is a system under test, and a "lab" is a test cluster on this machine.
"""

from __future__ import annotations

import contextlib
import sys
import time
from collections.abc import Sequence
from typing import Protocol

from bench.deploy import COMMAND, RUNNING_SECONDS_MAX
from bench.fairway_side import FairwaySide
from bench.process_cost import cpu_percent, pss_mb
from bench.size import sized  # sized(a, b) is a in a real run, and b in a smoke test
from bench.swarm import Swarm
from bench.table import Report, Row, quotient
from lab.images import base_root
from lab.layout import LabError

SETTLE_SECONDS = sized(5.0, 0.1)
WATCH_SECONDS = sized(20.0, 0.5)
TASK_COUNT = sized(50, 2)
# These limits guard against regressions, with a margin for the noise between runs.
PSS_MB_MAX = 130.0
CPU_PERCENT_MAX = 1.3
LEADER_CPU_PERCENT_MAX = 2.5
WORKER_CPU_PERCENT_MAX = 1.3
CLUSTER_HOSTS = 4  # the first is the leader, and the last is a worker
POLL_SECONDS = 0.1
APP = "idle"
OWN_DAEMON = {"fairway": "fairwayd", "swarm": "dockerd"}


class MeasuredSide(Protocol):
    """Declares what this benchmark needs from each side."""

    def create(self, name: str, count: int, command: list[str]) -> None: ...
    def running_count(self, name: str) -> int: ...
    def daemon_pids(self) -> dict[str, list[int]]: ...


def measure(sides: Sequence[str]) -> Report:
    """Measures one side after the other, so that neither uses the CPU during the other's turn."""
    costs: dict[tuple[str, str, str], tuple[float, float]] = {}  # (side, phase, process) -> (MB, CPU %)
    side_classes: dict[str, type[FairwaySide] | type[Swarm]] = {"fairway": FairwaySide, "swarm": Swarm}
    for name, side_class in side_classes.items():
        if name not in sides:
            continue
        with contextlib.ExitStack() as stack:
            instance = side_class(base_root())
            stack.enter_context(instance)
            side: MeasuredSide = instance
            costs |= _measure_costs(name, "idle", side)
            side.create(APP, TASK_COUNT, COMMAND)
            wait_running(side)
            costs |= _measure_costs(name, f"with {TASK_COUNT} tasks", side)
    report = _report(costs)
    if "fairway" in sides:
        report.rows += _cluster_rows()
    return report


def _cluster_rows() -> list[Row]:
    """Measures a leader's and a worker's CPU. Their memory would look too small, as lab hosts share libraries."""
    hosts = (
        ("leader of three voters", "host-1", LEADER_CPU_PERCENT_MAX),
        ("worker", f"host-{CLUSTER_HOSTS}", WORKER_CPU_PERCENT_MAX),
    )
    with FairwaySide(base_root(), CLUSTER_HOSTS) as side:
        time.sleep(SETTLE_SECONDS)
        percents = cpu_percent([[side.lab.process_ids(host)["fairwayd"]] for _, host, _ in hosts], WATCH_SECONDS)
    unit = "% of a core"
    return [
        Row(f"fairwayd idle, {role}", unit, [percent], "", [], "", None, f"at most {limit:g} {unit}", percent <= limit)
        for (role, _, limit), percent in zip(hosts, percents, strict=True)
    ]


def wait_running(side: MeasuredSide) -> None:
    deadline = time.monotonic() + RUNNING_SECONDS_MAX
    while side.running_count(APP) < TASK_COUNT:
        if time.monotonic() > deadline:
            raise LabError(f"{TASK_COUNT} tasks did not all run within {RUNNING_SECONDS_MAX:.0f} s")
        time.sleep(POLL_SECONDS)


def _measure_costs(name: str, phase: str, side: MeasuredSide) -> dict[tuple[str, str, str], tuple[float, float]]:
    time.sleep(SETTLE_SECONDS)
    pids = side.daemon_pids()
    kinds = [OWN_DAEMON[name], "containerd"]
    percents = cpu_percent([pids.get(kind, []) for kind in kinds], WATCH_SECONDS)
    costs = {}
    for kind, percent in zip(kinds, percents, strict=True):
        costs[(name, phase, kind)] = (pss_mb(pids.get(kind, [])), percent)
        print(f"{name} {phase}: {kind} {costs[(name, phase, kind)]}", file=sys.stderr, flush=True)
    return costs


def _report(costs: dict[tuple[str, str, str], tuple[float, float]]) -> Report:
    report = Report("idle", f"Memory and CPU of the daemons over {WATCH_SECONDS:.0f} s")
    for phase in ("idle", f"with {TASK_COUNT} tasks"):
        for fairway_process, docker_process in (("fairwayd", "dockerd"), ("containerd", "containerd")):
            fairway_cost = costs.get(("fairway", phase, fairway_process))
            docker_cost = costs.get(("swarm", phase, docker_process))
            has_bar = fairway_process == "fairwayd" and phase == "idle"
            for position, unit, limit in ((0, "MB PSS", PSS_MB_MAX), (1, "% of a core", CPU_PERCENT_MAX)):
                fairway_values = [fairway_cost[position]] if fairway_cost else []
                docker_values = [docker_cost[position]] if docker_cost else []
                report.rows.append(
                    Row(
                        f"{fairway_process} {phase}",
                        unit,
                        fairway_values,
                        docker_process,
                        docker_values,
                        f"{docker_process} / {fairway_process}",
                        quotient(docker_values, fairway_values),
                        f"at most {limit:g} {unit}" if has_bar else "",
                        fairway_values[0] <= limit if has_bar and fairway_values else None,
                    )
                )
    report.notes.append("The containerd beside fairwayd is Debian's service; dockerd starts one of its own.")
    return report
