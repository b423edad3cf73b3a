"""Compares traffic between tasks on two hosts, plain and encrypted, with the bare path between the hosts.

The bare path between the two lab hosts is veth, bridge, veth. Debian's iperf3 measures throughput, and
`overlay_peer.py` measures round trips. Both ends share the machine's CPUs, as do the two wireguard-go processes if the
kernel has no WireGuard. A "side" is a system under test, and a "lab" is a test cluster on this machine.
"""

from __future__ import annotations

import json
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from bench.fairway_side import IMAGE, FairwaySide
from bench.programs import wait
from bench.size import sized  # sized(a, b) is a in a real run, and b in a smoke test
from bench.table import Report, Row, quotient
from lab.cluster import Lab
from lab.debian_packages import library_folders, unpack_packages
from lab.images import base_root
from lab.layout import LabError

RUNS = sized(3, 1)
STREAM_SECONDS = sized(3, 1)
ROUND_TRIP_SECONDS = sized(2.0, 0.1)
STREAMS_MANY = 4
READY_SECONDS_MAX = 30.0
IPERF_PORT = 5201
PEER_PORT = 5202
CLIENT_HOST = "host-1"
SERVER_HOST = "host-2"
_APP = f"""name: overlay
services:
  end:
    image: {IMAGE}
    command: ["sleep", "100000"]
    stop_grace_period: 0s
    deploy:
      replicas: 2
"""


@dataclass
class PathResults:
    """Holds the results for one path."""

    one_gbit: list[float] = field(default_factory=list)  # throughput of one stream
    many_gbit: list[float] = field(default_factory=list)  # throughput of STREAMS_MANY streams
    p50_us: list[float] = field(default_factory=list)
    p99_us: list[float] = field(default_factory=list)


@dataclass(frozen=True)
class End:
    """Describes one end of a connection: a host itself, or the network namespace of its task."""

    host: str
    address: str
    task_pid: int = 0

    def command(self, argv: Sequence[str]) -> list[str]:
        return ["nsenter", f"--target={self.task_pid}", "--net", *argv] if self.task_pid else list(argv)


def measure(_sides: Sequence[str]) -> Report:
    """Alternates the bare path with each of the others."""
    results = {name: PathResults() for name in ("bare", "plain", "encrypted")}
    with FairwaySide(base_root(), host_count=2) as side:
        lab = side.lab
        side.deploy("overlay", _APP)
        hosts = (End(CLIENT_HOST, lab.address(CLIENT_HOST)), End(SERVER_HOST, lab.address(SERVER_HOST)))
        tasks = _task_ends(side)
        for client, server in (hosts, tasks):
            _serve(lab, server)
            wait(
                lambda client=client, server=server: _is_reachable(lab, client, server),  # type: ignore[misc]
                "the servers answer",
                READY_SECONDS_MAX,
            )
        for name in ("plain", "encrypted"):
            if name == "encrypted":
                side.fairway("net", "encryption", "set", "wireguard", "--timeout", "60s")
            for run in range(RUNS):
                for path_name, (client, server) in (("bare", hosts), (name, tasks)):
                    _measure(lab, client, server, results[path_name])
                    print(
                        f"{name} {run + 1}/{RUNS}: {path_name} {results[path_name].one_gbit[-1]:.2f} Gbit/s",
                        file=sys.stderr,
                    )
        in_user_space = lab.run_in(CLIENT_HOST, ["sh", "-c", "pidof wireguard-go || true"]).stdout.strip()
    return _report(results, "wireguard-go in user space" if in_user_space else "the kernel's WireGuard")


def _task_ends(side: FairwaySide) -> tuple[End, End]:
    """Returns the ends in the two hosts' tasks."""
    names = {
        view["node"]["meta"]["id"]: view["node"]["meta"]["name"]
        for view in json.loads(side.fairway("node", "ls", "-o", "json"))
    }
    ends = {}
    for task in json.loads(side.fairway("ps", "-o", "json")):
        host = names[task["node_id"]]
        ends[host] = End(host, task["address"], task["status"]["pid"])
    if ends.keys() != {CLIENT_HOST, SERVER_HOST}:
        raise LabError("the two tasks were not spread over the two hosts")
    return ends[CLIENT_HOST], ends[SERVER_HOST]


def _iperf() -> list[str]:
    tree = unpack_packages("iperf3", ["iperf3", "libiperf0", "libsctp1"], with_libraries=False)
    return ["env", f"LD_LIBRARY_PATH={':'.join(map(str, library_folders(tree)))}", str(tree / "usr/bin/iperf3")]


def _echo_command(*arguments: str) -> list[str]:
    return [sys.executable, str(Path(__file__).with_name("overlay_peer.py")), *arguments]


def _serve(lab: Lab, end: End) -> None:
    """Starts both servers, which end with the lab."""
    for argv in (
        [*_iperf(), "--server", "--bind", end.address, "--port", str(IPERF_PORT)],
        _echo_command("serve", end.address, str(PEER_PORT)),
    ):
        lab.popen(end.host, end.command(argv), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)


def _is_reachable(lab: Lab, client: End, server: End) -> bool:
    try:
        _throughput(lab, client, server, streams=1, seconds=1)
        _round_trips(lab, client, server, 0.1)
    except LabError:
        return False
    return True


def _measure(lab: Lab, client: End, server: End, results: PathResults) -> None:
    results.one_gbit.append(_throughput(lab, client, server, 1, STREAM_SECONDS))
    results.many_gbit.append(_throughput(lab, client, server, STREAMS_MANY, STREAM_SECONDS))
    round_trips = _round_trips(lab, client, server, ROUND_TRIP_SECONDS)
    results.p50_us.append(round_trips["p50_us"])
    results.p99_us.append(round_trips["p99_us"])


def _throughput(lab: Lab, client: End, server: End, streams: int, seconds: int) -> float:
    options = ["--port", str(IPERF_PORT), "--time", str(seconds), "--parallel", str(streams), "--json"]
    process = lab.run_in(client.host, client.command([*_iperf(), "--client", server.address, *options]))
    result = json.loads(process.stdout)
    if "error" in result or "sum_received" not in result["end"]:  # iperf3 exits with 0 even then
        raise LabError(f"iperf3 to {server.address}: {result.get('error', 'nothing was received')}")
    bits: float = result["end"]["sum_received"]["bits_per_second"]
    return bits / 1e9


def _round_trips(lab: Lab, client: End, server: End, seconds: float) -> Any:
    argv = _echo_command("ask", server.address, str(PEER_PORT), str(seconds))
    return json.loads(lab.run_in(client.host, client.command(argv)).stdout)


def _report(results: dict[str, PathResults], implementation: str) -> Report:
    report = Report("overlay", "From a task on one host to a task on another, beside the bare path between the hosts")
    bare = results["bare"]
    for name in ("plain", "encrypted"):
        path_results = results[name]
        for label, unit, values, bare_values in (
            ("TCP, one stream", "Gbit/s", path_results.one_gbit, bare.one_gbit),
            (f"TCP, {STREAMS_MANY} streams", "Gbit/s", path_results.many_gbit, bare.many_gbit),
            ("round trip of 64 bytes, median", "us", path_results.p50_us, bare.p50_us),
            ("round trip of 64 bytes, p99", "us", path_results.p99_us, bare.p99_us),
        ):
            ratio = quotient(values, bare_values)
            report.rows.append(Row(f"{label}, {name}", unit, values, "bare veth", bare_values, f"{name} / bare", ratio))
    report.notes.append(
        f"Encrypted by {implementation}; both ends, and it, share this machine's CPUs. Throughput by iperf3."
    )
    return report
