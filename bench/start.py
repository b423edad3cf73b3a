"""Compares one host's container starts per second with bare containerd and runc, and their memory with Docker.

A start counts from the API request until the container is ready and reachable. The systems take turns. "At a time" (or
"width") is how many containers start in parallel: Fairway's `parallel_starts_max`, or the others' number of callers.
A "side" is a system under test, and a "bar" is a result's target.
"""

from __future__ import annotations

import contextlib
import sys
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor

from bench import runc_limit
from bench.bare_containerd import BareContainerd
from bench.calm import wait_quiet
from bench.fairway_side import IMAGE, FairwaySide
from bench.process_cost import kernel_mb, pss_mb
from bench.size import sized  # sized(a, b) is a in a real run, and b in a smoke test
from bench.swarm import Swarm
from bench.table import Report, Row, quotient
from lab.images import base_root
from lab.layout import LabError

AT_A_TIME = (1, 4, 8)
BAR_AT = 4  # the parallelism at which the results must meet their targets
COUNT = sized(40, 2)
COMMAND = ["sleep", "1000000"]
RUNS = sized(3, 1)
READY_SECONDS_MAX = 120.0
POLL_SECONDS = 0.1
SETTLE_SECONDS = sized(4.0, 0.1)
SHARES_MIN = {"containerd": 0.7, "runc": 0.19}  # Fairway's rate / the peer's
RUNC = "runc run -d"
DOCKER_CALLERS = 4
APP = "start"
Rates = dict[tuple[str, int], list[float]]
Memory = dict[str, tuple[float, float]]  # side -> MB per container, in processes and in the kernel


def measure(sides: Sequence[str], widths: Sequence[int] = AT_A_TIME) -> Report:
    """Measures memory with one side at a time, and then alternates the sides' rates for each of `widths`."""
    rates: Rates = {}
    memory: Memory = {}
    root = base_root()
    if "swarm" in sides:
        with Swarm(root) as docker:
            memory["docker"] = _memory(docker.daemon_pids, lambda: _docker_run(docker))
    with contextlib.ExitStack() as stack:
        starters: dict[str, Callable[[int], float]] = {}
        fairway: FairwaySide | None = None
        if "fairway" in sides:
            fairway = stack.enter_context(FairwaySide(root))
            side = fairway
            side.create(APP, 1, COMMAND)
            _wait(side, 1)
            side.scale(APP, 0)
            _wait(side, 0)
            memory["fairway"] = _memory(side.daemon_pids, lambda: _scale(side, COUNT))
            side.scale(APP, 0)
            _wait(side, 0)
            starters["fairway"] = lambda _: _fairway_seconds(side)
        if "containerd" in sides:
            bare_containerd = stack.enter_context(BareContainerd(root))
            starters["containerd"] = lambda at_a_time: bare_containerd.start_seconds(COUNT, COMMAND, at_a_time)
        if "runc" in sides:
            starters["runc"] = lambda at_a_time: runc_limit.start_seconds(root, COUNT, COMMAND, at_a_time)
        for run in range(RUNS):
            for at_a_time in widths:
                if fairway is not None and (run == 0 or len(widths) > 1):
                    fairway.allow_starts(at_a_time)
                    time.sleep(SETTLE_SECONDS)
                for name, start in starters.items():
                    wait_quiet()
                    rate = COUNT / start(at_a_time)
                    rates.setdefault((name, at_a_time), []).append(rate)
                    _progress(f"run {run + 1} of {RUNS}: {name}, {at_a_time} at a time: {rate:.1f} a second")
    return _report(rates, memory)


def _fairway_seconds(side: FairwaySide) -> float:
    """Returns the seconds from the request until all tasks are ready, and then removes them."""
    started_s = time.monotonic()
    _scale(side, COUNT)
    elapsed_s = time.monotonic() - started_s
    side.scale(APP, 0)
    _wait(side, 0)
    return elapsed_s


def _scale(side: FairwaySide, count: int) -> None:
    side.scale(APP, count)
    _wait(side, count)


def _wait(side: FairwaySide, count: int) -> None:
    """Waits until `count` tasks are ready or, for 0, until none is left."""
    deadline = time.monotonic() + READY_SECONDS_MAX
    while (side.ready_count(APP) if count else len(side.tasks(APP))) != count:
        if time.monotonic() > deadline:
            raise LabError(f"{count} tasks were not ready within {READY_SECONDS_MAX:.0f} s")
        time.sleep(POLL_SECONDS)


def _docker_run(docker: Swarm) -> None:
    """Starts plain containers on Docker's default bridge, without a service."""
    with ThreadPoolExecutor(DOCKER_CALLERS) as callers:
        list(callers.map(lambda _: docker.docker("run", "--detach", IMAGE, *COMMAND), range(COUNT)))


def _memory(pids: Callable[[], dict[str, list[int]]], start: Callable[[], None]) -> tuple[float, float]:
    """Returns the MB per container that COUNT containers add to the daemons and shims, and to the kernel."""
    time.sleep(SETTLE_SECONDS)
    processes_before_mb = pss_mb(_overhead_pids(pids()))
    kernel_before_mb = kernel_mb()
    start()
    time.sleep(SETTLE_SECONDS)
    return (pss_mb(_overhead_pids(pids())) - processes_before_mb) / COUNT, (kernel_mb() - kernel_before_mb) / COUNT


def _overhead_pids(pids: dict[str, list[int]]) -> list[int]:
    """Returns the ids of the daemons and shims. It omits the containers, which are the same on every side."""
    kinds = ("fairwayd", "dockerd", "containerd", "shims", "docker-proxy")
    return [pid for kind in kinds for pid in pids.get(kind, [])]


def _progress(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def _report(rates: Rates, memory: Memory) -> Report:
    report = Report("start", f"{COUNT} containers on one host, from the request until all are ready, {RUNS} runs")
    for peer, peer_name in (("containerd", "containerd alone"), ("runc", RUNC)):
        for at_a_time in AT_A_TIME:
            fairway_rates = rates.get(("fairway", at_a_time), [])
            peer_rates = rates.get((peer, at_a_time), [])
            share = quotient(fairway_rates, peer_rates)
            bar = f"at least {SHARES_MIN[peer]:g}" if at_a_time == BAR_AT else ""
            met = share >= SHARES_MIN[peer] if bar and share is not None else None
            label = f"{at_a_time} at a time"
            report.rows.append(
                Row(label, "containers/s", fairway_rates, peer_name, peer_rates, f"fairway / {peer}", share, bar, met)
            )
    for position, label in enumerate(("daemons and shims, a container", "kernel, a container")):
        fairway_mb, docker_mb = (
            [usage[position]] if (usage := memory.get(name)) else [] for name in ("fairway", "docker")
        )
        bar = "below Docker's" if position == 0 else ""
        met = fairway_mb[0] < docker_mb[0] if bar and fairway_mb and docker_mb else None
        ratio = quotient(docker_mb, fairway_mb)
        report.rows.append(Row(label, "MB", fairway_mb, "docker", docker_mb, "docker / fairway", ratio, bar, met))
    report.notes.append(
        "Fairway's containers have an address, names, logs and a place behind a VIP; containerd's and runc's have an\n"
        "empty network, and containerd's a shim each. Memory: PSS that the containers add, without the processes in\n"
        "them; the kernel's is the whole machine's, and tells something only where nothing else runs."
    )
    return report
