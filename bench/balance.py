"""Compares connections through a service's VIP with direct ones between containers, and with HAProxy in TCP mode.

A "side" is a system under test, a "bar" is a result's target, and a "lab" is a test cluster on this machine.
"""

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
from bench.size import sized  # sized(a, b) is a in a real run, and b in a smoke test
from bench.table import Report, Row, quotient
from lab.images import base_root
from lab.layout import LabError

PORT = 9000
RUNS = sized(5, 1)
SECONDS = sized(1.8, 0.12)  # per path and measurement
DIRECT_SHARE_MIN = 0.9
PATHS = ("direct", "vip", "haproxy")
_COLUMN_PATHS = ("vip", "direct", "haproxy")
# Maps each measurement to the figures that it reports, as (name, unit, whether higher is better).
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
Samples = dict[tuple[str, str, str, str], list[float]]  # values by (backend location, measurement, figure, path)


def measure(sides: Sequence[str], measures: Sequence[str] = tuple(FIGURES), seconds: float = SECONDS) -> Report:
    """Alternates between the three paths, RUNS times, with a local backend ("near") and a remote one ("far")."""
    samples: Samples = {}
    paths = [path for path in PATHS if path != "haproxy" or "haproxy" in sides]
    with FairwaySide(base_root(), host_count=2) as side, contextlib.ExitStack() as stack:
        bench = _Bench(side, stack)
        for run in range(RUNS):
            for location, service in (("same host", "near"), ("other host", "far")):
                for name in measures:
                    result = bench.ask(name, service, paths, seconds)
                    for figure, _, _ in FIGURES[name]:
                        for path in paths:
                            samples.setdefault((location, name, figure, path), []).append(result[path][figure])
            print(f"run {run + 1} of {RUNS} is done", file=sys.stderr, flush=True)
    return _report(samples, measures)


class _Bench:
    """Runs three tasks: a client and a server on host-1, and another server on host-2."""

    def __init__(self, side: FairwaySide, stack: contextlib.ExitStack) -> None:
        self._lab = side.lab
        common_keys = "image: bench:1, command: [sleep, '1000000'], stop_grace_period: 0s"
        services = {
            name: f"{{{common_keys}, deploy: {{placement: {{constraints: [node.hostname == {host}]}}}}}}"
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
        self._pids: list[int] = []  # the servers and proxies, which `ask` pins to cores
        tunnel_address = tasks["near"].address.rpartition(".")[0] + ".1"
        for number, name in enumerate(("near", "far")):
            stack.enter_context(self._server(name, PORT))
            stack.enter_context(self._server(name, PORT + 1 + number))
            proxy = HaProxy(self._lab, "host-1", tunnel_address, PORT + 1 + number, [self._addresses[name]])
            self._pids.append(stack.enter_context(proxy).pid)
            self._proxies[name] = (tunnel_address, PORT + 1 + number)

    def ask(self, name: str, service: str, paths: Sequence[str], seconds: float) -> dict[str, dict[str, float]]:
        """Runs one measurement in the client, and returns the figures by path."""
        endpoints = {
            "direct": (self._addresses[service], PORT),
            "vip": (self._vips[service], PORT),
            "haproxy": self._proxies[service],
        }
        arguments = [f"{path}={endpoints[path][0]}:{endpoints[path][1]}" for path in paths]
        # On any path, a round trip takes twice as long if client and server run on different cores, and the kernel
        # moves them at will. Pinning everything to one core removes that noise.
        core_count = None if name == "throughput" else 1
        cores = sorted(os.sched_getaffinity(0))[:core_count]
        for thread in (thread for pid in self._pids for thread in Path(f"/proc/{pid}/task").iterdir()):
            with contextlib.suppress(ProcessLookupError):
                os.sched_setaffinity(int(thread.name), cores)
        taskset = ["taskset", "--cpu-list", ",".join(map(str, cores))]
        output = output_of(
            [*taskset, *self._peer_command("client", name, str(seconds), *arguments)], f"{name} of {service}"
        )
        result: dict[str, dict[str, float]] = json.loads(output)
        return result

    def _network(self, host: str, task_id: str) -> str:
        """Returns the path by which this machine can enter a task's network namespace."""
        pid = self._lab.process_ids(host)["fairwayd"]
        return f"/proc/{pid}/root/run/fairway/netns/{task_id}"

    def _peer_command(self, service: str, *arguments: str) -> list[str]:
        program = [sys.executable, "-m", "bench.balance_peer", *arguments]
        return ["nsenter", f"--net={self._networks[service]}", *program]

    @contextlib.contextmanager
    def _server(self, service: str, port: int) -> Iterator[None]:
        process = subprocess.Popen(
            self._peer_command(service, "server", str(port)), stdout=subprocess.PIPE, stdin=subprocess.DEVNULL, cwd=ROOT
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


def _report(samples: Samples, measures: Sequence[str] = tuple(FIGURES)) -> Report:
    report = Report("balance", f"A connection to a service: its VIP beside the task itself and HAProxy; {RUNS} runs")
    for location in ("same host", "other host"):
        for name in measures:
            for figure, unit, more_is_better in FIGURES[name]:
                vip_values, direct_values, haproxy_values = (
                    samples.get((location, name, figure, path), []) for path in _COLUMN_PATHS
                )
                label = f"{name}, {location}"
                share = _advantage(vip_values, direct_values, more_is_better)
                bar = f"at least {DIRECT_SHARE_MIN:g}" if more_is_better else ""
                met = share >= DIRECT_SHARE_MIN if bar and share is not None else None
                report.rows.append(
                    Row(label, unit, vip_values, "direct", direct_values, "VIP / direct", share, bar, met)
                )
                gain = _advantage(vip_values, haproxy_values, more_is_better)
                bar = "above 1" if more_is_better else ""
                met = gain > 1 if bar and gain is not None else None
                report.rows.append(
                    Row(label, unit, vip_values, "haproxy", haproxy_values, "VIP / HAProxy", gain, bar, met)
                )
    report.notes.append(
        "Python programs in the tasks' networks, the same for all; data by sendfile. Above 1: the VIP is better.\n"
        "For latency and connections all programs run on one core.\n"
        "HAProxy: Debian's, TCP mode, on the client's host, with one backend as the VIP has."
    )
    return report


def _advantage(vip_values: list[float], peer_values: list[float], more_is_better: bool) -> float | None:
    """Returns how many times better the VIP is than the peer.

    It is the median of the ratios within each run, since the machine's speed drifts between runs.
    """
    if len(vip_values) != len(peer_values) or not vip_values:
        return quotient(vip_values, peer_values) if more_is_better else quotient(peer_values, vip_values)
    pairs = zip(vip_values, peer_values, strict=True)
    return statistics.median(
        vip_value / peer_value if more_is_better else peer_value / vip_value for vip_value, peer_value in pairs
    )
