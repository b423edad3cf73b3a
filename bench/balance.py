"""Compares connections through a service's VIP with direct ones between containers, and with HAProxy in TCP mode."""

from __future__ import annotations

import contextlib
import json
import os
import statistics
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

from bench.fairway_side import FairwaySide
from bench.haproxy import HaProxy
from bench.programs import ROOT, output_of
from bench.size import sized
from bench.table import Report, Row, quotient
from lab.images import base_root
from lab.layout import LabError

PORT = 9000
RUNS = sized(5, 1)
SECONDS = sized(1.8, 0.12)  # per path and measurement
DIRECT_SHARE_MIN = 0.9
PATHS = ("direct", "vip", "haproxy")
_ROWS = ("vip", "direct", "haproxy")
# measure -> (its figure, unit, whether more is better)
FIGURES = {
    "throughput": [("gbit_s", "Gbit/s", True)],
    "latency": [("rate", "round trips/s", True), ("p99_us", "µs, 99th percentile", False)],
    "connections": [("rate", "connections/s", True)],
}
_APP = """name: balance
services:
  near: {near}
  far: {far}
  client: {client}
"""
Found = dict[tuple[str, str, str, str], list[float]]  # (place, measure, figure, path)


def measure(sides: Sequence[str], measures: Sequence[str] = tuple(FIGURES), seconds: float = SECONDS) -> Report:
    """Measures the three paths in short turns, RUNS times, with a local and with a remote backend."""
    found: Found = {}
    paths = [path for path in PATHS if path != "haproxy" or "haproxy" in sides]
    with FairwaySide(base_root(), host_count=2) as side, contextlib.ExitStack() as stack:
        bench = _Bench(side, stack)
        for run in range(RUNS):
            for place, service in (("same host", "near"), ("other host", "far")):
                for name in measures:
                    result = bench.ask(name, service, paths, seconds)
                    for figure, _, _ in FIGURES[name]:
                        for path in paths:
                            found.setdefault((place, name, figure, path), []).append(result[path][figure])
            print(f"run {run + 1} of {RUNS} is done", file=sys.stderr, flush=True)
    return _report(found, measures)


class _Bench:
    """Runs three tasks: a client and a server on host-1, and another server on host-2."""

    def __init__(self, side: FairwaySide, stack: contextlib.ExitStack) -> None:
        self._lab = side.lab
        on = "image: bench:1, command: [sleep, '1000000'], stop_grace_period: 0s"
        services = {
            name: f"{{{on}, deploy: {{placement: {{constraints: [node.hostname == {host}]}}}}}}"
            for name, host in (("near", "host-1"), ("far", "host-2"), ("client", "host-1"))
        }
        side.deploy("balance", _APP.format(**services))
        tasks = {task.service: task for task in side.tasks("balance")}
        self._addresses = {name: task.address for name, task in tasks.items()}
        self._vips = {name: task.vip for name, task in tasks.items()}
        self._networks = {
            name: self._network("host-2" if name == "far" else "host-1", task.meta.id) for name, task in tasks.items()
        }
        self._proxies = {}
        self._pids: list[int] = []  # of servers and proxies
        tunnel = tasks["near"].address.rpartition(".")[0] + ".1"
        for number, name in enumerate(("near", "far")):
            stack.enter_context(self._server(name, PORT))
            stack.enter_context(self._server(name, PORT + 1 + number))
            proxy = HaProxy(self._lab, "host-1", tunnel, PORT + 1 + number, [self._addresses[name]])
            self._pids.append(stack.enter_context(proxy).pid)
            self._proxies[name] = (tunnel, PORT + 1 + number)

    def ask(self, name: str, service: str, paths: Sequence[str], seconds: float) -> dict[str, dict[str, float]]:
        """Runs one measurement in the client, and returns the figures by path."""
        places = {
            "direct": (self._addresses[service], PORT),
            "vip": (self._vips[service], PORT),
            "haproxy": self._proxies[service],
        }
        arguments = [f"{path}={places[path][0]}:{places[path][1]}" for path in paths]
        # A round trip between two cores takes twice as long as on one, on any path, and the scheduler switches between
        # both cases. Pinning to one core shows the path's own cost best.
        cores = sorted(os.sched_getaffinity(0))[: None if name == "throughput" else 1]
        for thread in (thread for pid in self._pids for thread in Path(f"/proc/{pid}/task").iterdir()):
            with contextlib.suppress(ProcessLookupError):
                os.sched_setaffinity(int(thread.name), cores)
        pinned = ["taskset", "--cpu-list", ",".join(map(str, cores))]
        printed = output_of([*pinned, *self._within("client", name, str(seconds), *arguments)], f"{name} of {service}")
        result: dict[str, dict[str, float]] = json.loads(printed)
        return result

    def _network(self, host: str, task_id: str) -> str:
        """Returns the path by which this machine can enter a task's network namespace."""
        pid = self._lab.process_ids(host)["fairwayd"]
        return f"/proc/{pid}/root/run/fairway/netns/{task_id}"

    def _within(self, service: str, *arguments: str) -> list[str]:
        program = [sys.executable, "-m", "bench.balance_peer", *arguments]
        return ["nsenter", f"--net={self._networks[service]}", *program]

    @contextlib.contextmanager
    def _server(self, service: str, port: int) -> Iterator[None]:
        process = subprocess.Popen(
            self._within(service, "server", str(port)), stdout=subprocess.PIPE, stdin=subprocess.DEVNULL, cwd=ROOT
        )
        assert process.stdout is not None
        self._pids.append(process.pid)
        try:
            if not process.stdout.readline():
                raise LabError(f"the server in {service} did not start")
            yield
        finally:
            process.kill()
            process.wait()
            process.stdout.close()


def _report(found: Found, measures: Sequence[str] = tuple(FIGURES)) -> Report:
    report = Report("balance", f"A connection to a service: its VIP beside the task itself and HAProxy; {RUNS} runs")
    for place in ("same host", "other host"):
        for name in measures:
            for figure, unit, more_is_better in FIGURES[name]:
                ours, direct, proxied = (found.get((place, name, figure, path), []) for path in _ROWS)
                what = f"{name}, {place}"
                share = _better(ours, direct, more_is_better)
                bar = f"at least {DIRECT_SHARE_MIN:g}" if more_is_better else ""
                met = share >= DIRECT_SHARE_MIN if bar and share is not None else None
                report.rows.append(Row(what, unit, ours, "direct", direct, "VIP / direct", share, bar, met))
                gain = _better(ours, proxied, more_is_better)
                bar = "above 1" if more_is_better else ""
                met = gain > 1 if bar and gain is not None else None
                report.rows.append(Row(what, unit, ours, "haproxy", proxied, "VIP / HAProxy", gain, bar, met))
    report.notes.append(
        "Python programs in the tasks' networks, the same for all; data by sendfile. Above 1: the VIP is better.\n"
        "For latency and connections all programs run on one core.\n"
        "HAProxy: Debian's, TCP mode, on the client's host, with one backend as the VIP has."
    )
    return report


def _better(ours: list[float], theirs: list[float], more_is_better: bool) -> float | None:
    """Returns the median of the ratios within each run, since the machine's speed drifts between runs."""
    if len(ours) != len(theirs) or not ours:
        return quotient(ours, theirs) if more_is_better else quotient(theirs, ours)
    pairs = zip(ours, theirs, strict=True)
    return statistics.median(a / b if more_is_better else b / a for a, b in pairs)
