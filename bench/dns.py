"""Compares the query rate and latency for local names with dnsmasq and unbound.

Eight instances of Debian's dnsperf, a light client, send the same queries to each side in turn. They first run at full
speed, with ten queries in flight each. They then run at a fixed rate, so that the measured latency includes no time
spent in a queue. A "side" is a system under test, and a "bar" is a result's target.
"""

from __future__ import annotations

import os
import subprocess
import tempfile
from collections.abc import Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO

from bench import dns_names as names
from bench.dns_sides import CLIENTS, Server, Wire, libraries_of, running
from bench.size import sized  # sized(a, b) is a in a real run, and b in a smoke test
from bench.table import Report, Row, quotient
from lab import debian_packages
from lab.layout import LabError
from net.addresses import GATEWAY_ADDRESS

PEERS = ("dnsmasq", "unbound")
ROUNDS = sized(3, 1)
SECONDS = sized(4, 1)
QUERIES_IN_FLIGHT = 10  # queries in flight per client
RATE = 4000  # queries per second of all clients together, in the fixed-rate run
CLIENT_SECONDS_MAX = 60.0
DNSMASQ_SHARE_MIN = 1.0  # Fairway's query rate / dnsmasq's
LOST_SHARE_MAX = 0.01


@dataclass
class Results:
    """Holds one side's results, with a value for each round."""

    rate: list[float] = field(default_factory=list)
    cost_us: list[float] = field(default_factory=list)  # the server's CPU time per query
    p99_ms: list[float] = field(default_factory=list)
    p50_ms: list[float] = field(default_factory=list)
    # The worst delay in each second of a timer thread in Fairway's server. It shows whether DNS starves other threads.
    late_ms: list[float] = field(default_factory=list)


@dataclass(frozen=True)
class Load:
    """Holds the combined result of one run of all dnsperf clients."""

    queries: int
    rate: float
    lost: int
    latencies_ms: list[float]  # measured by the first client only


def measure(sides: Sequence[str], seconds: int = SECONDS) -> Report:
    """Alternates the servers, so that other load affects all of them. `Wire` is the veth link to the clients."""
    results = {side: Results() for side in ("fairway", *PEERS)}
    with tempfile.TemporaryDirectory(prefix="fairway-dns-") as folder, closing(Wire()) as wire:
        questions = Path(folder) / "questions"
        questions.write_text("".join(f"{name} {kind}\n" for name, kind in names.questions()))
        for _ in range(ROUNDS):
            for side in results:
                if side not in sides:
                    continue
                with running(side, wire) as server:
                    _run_round(results[side], server, wire, questions, seconds)
    return _report(results)


def _run_round(results: Results, server: Server, wire: Wire, questions: Path, seconds: int) -> None:
    _run_clients(wire, questions, [sized("-n1", "-l1"), f"-Q{2 * RATE // len(CLIENTS)}"])  # fills the server's caches
    cpu_before_s = server.cpu_seconds()
    server.lateness_ms()  # discards the delays logged so far
    load = _run_clients(wire, questions, f"-l{seconds} -q{QUERIES_IN_FLIGHT}".split())
    if load.lost > load.queries * LOST_SHARE_MAX:
        raise LabError(f"{load.lost} of {load.queries} queries got no answer; is something else using this machine?")
    results.rate.append(load.rate)
    results.cost_us.append((server.cpu_seconds() - cpu_before_s) / load.queries * 1e6)
    results.late_ms += server.lateness_ms()
    load = _run_clients(wire, questions, f"-l{seconds} -q{QUERIES_IN_FLIGHT} -Q{RATE // len(CLIENTS)}".split())
    latencies = sorted(load.latencies_ms)
    results.p50_ms.append(latencies[len(latencies) // 2])
    results.p99_ms.append(latencies[len(latencies) * 99 // 100])


def _run_clients(wire: Wire, questions: Path, options: list[str]) -> Load:
    """Runs all clients at once. The first also reports the latency of each query."""
    tree = debian_packages.unpack_packages("dnsperf", ["dnsperf"])
    environment = dict(os.environ, LD_LIBRARY_PATH=libraries_of(tree))
    program = [str(tree / "usr/bin/dnsperf"), "-s", GATEWAY_ADDRESS, "-d", str(questions), "-c1", "-T1", *options]
    outputs = []
    with ExitStack() as stack:
        clients: list[tuple[subprocess.Popen[bytes], IO[str]]] = []
        for address in CLIENTS:
            arguments = ["nsenter", f"--net={wire.client}", *program, "-a", address, *(["-v"] if not clients else [])]
            output = stack.enter_context(tempfile.TemporaryFile("w+"))
            client = subprocess.Popen(arguments, env=environment, stdout=output, stderr=subprocess.STDOUT)
            stack.callback(client.kill)
            clients.append((client, output))
        for client, output_file in clients:
            client.wait(CLIENT_SECONDS_MAX)
            output_file.seek(0)
            outputs.append(output_file.read())
            if client.returncode != 0:
                raise LabError(f"dnsperf: {outputs[-1][-500:]}")
    latencies = [
        float(line.split()[-1]) * 1000 for line in outputs[0].splitlines() if line.startswith(("> NO", "> NX"))
    ]
    return Load(
        int(sum(_parse_figure(text, "Queries completed:") for text in outputs)),
        sum(_parse_figure(text, "Queries per second:") for text in outputs),
        int(sum(_parse_figure(text, "Queries lost:") for text in outputs)),
        latencies,
    )


def _parse_figure(text: str, label: str) -> float:
    (line,) = (line for line in text.splitlines() if label in line)
    return float(line.partition(label)[2].split()[0])


def _report(results: dict[str, Results]) -> Report:
    report = Report("dns", "Local names: queries a second and latency")
    fairway_results = results["fairway"]
    for peer in PEERS:
        peer_results = results[peer]
        share = quotient(fairway_results.rate, peer_results.rate)
        bar = f"at least {DNSMASQ_SHARE_MIN:g}" if peer == "dnsmasq" else ""
        report.rows += [
            Row(
                f"{len(CLIENTS)} clients, as fast as answers come",
                "queries/s",
                fairway_results.rate,
                peer,
                peer_results.rate,
                f"Fairway's / {peer}'s",
                share,
                bar,
                share >= DNSMASQ_SHARE_MIN if bar and share is not None else None,
            ),
            Row(
                "the server's CPU for each query",
                "us",
                fairway_results.cost_us,
                peer,
                peer_results.cost_us,
                f"{peer}'s / Fairway's",
                quotient(peer_results.cost_us, fairway_results.cost_us),
            ),
            Row(
                f"latency p50 at {RATE} queries/s",
                "ms",
                fairway_results.p50_ms,
                peer,
                peer_results.p50_ms,
                f"{peer}'s / Fairway's",
                quotient(peer_results.p50_ms, fairway_results.p50_ms),
            ),
            Row(
                f"latency p99 at {RATE} queries/s",
                "ms",
                fairway_results.p99_ms,
                peer,
                peer_results.p99_ms,
                f"{peer}'s / Fairway's",
                quotient(peer_results.p99_ms, fairway_results.p99_ms),
            ),
        ]
    if fairway_results.late_ms:
        report.rows.append(
            Row(
                "under that load another thread wakes late by at most", "ms", fairway_results.late_ms, "-", [], "", None
            )
        )
    report.notes.append(
        f"{names.SERVICES} services of {names.BACKENDS} tasks with IPv4 and IPv6 addresses; A, AAAA, PTR, and 5 % of "
        "names that are missing. Every server has one thread."
    )
    return report
