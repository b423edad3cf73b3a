"""Runs `./run bench raft`, which alternates between Fairway's consensus and etcd, each with three local members.

A "side" is a system under test, a "bar" is a result's target, and a "lab" is a test cluster on this machine.
"""

from __future__ import annotations

import contextlib
import signal
import sys
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from bench.calm import ROUNDS_FACTOR_MAX, calmest
from bench.process_cost import cpu_percent, pss_mb
from bench.raft.etcd import EtcdMembers
from bench.raft.fairway_members import NAMES, FairwayMembers
from bench.raft.grpc_side import SERVICES, GrpcSide
from bench.raft.load import VALUE_BYTES, Load
from bench.size import sized  # sized(a, b) is a in a real run, and b in a smoke test
from bench.table import Report, Row, quotient

FOLDER = Path("/var/tmp")  # a real disk, whereas /tmp may be in memory
ROUNDS = sized(5, 1)
BRIEF_ROUNDS = sized(3, 1)
WINDOW_SECONDS = sized(2.0, 0.3)
FAILOVERS = sized(3, 1)
OBJECTS = sized(100_000, 200)
BURN_SECONDS = 2.0  # how long the leader's main thread is kept busy
SETTLE_SECONDS = 3.0
IDLE_SECONDS = sized(8.0, 0.5)
LOADS = (("write", 1), ("write", 64), ("write", 256), ("read", 1), ("read", 64))  # operation and number of clients

FAILOVER_SECONDS_MAX = 0.8
START_SECONDS_MAX = 5.0
IDLE_PERCENT_MAX = 1.0
ONE_WRITE_RATIO_MIN = 1.2
MANY_WRITES_RATIO_MIN = 1.5
GRPC_RATIO_MIN = 0.13


@dataclass
class Results:
    """Holds one side's measurements."""

    loads: dict[tuple[str, int], list[Load]] = field(default_factory=dict)
    failover_seconds: list[float] = field(default_factory=list)
    frozen_seconds: list[float] = field(default_factory=list)  # failover time after SIGSTOP instead of SIGKILL
    walked_mb: list[float] = field(default_factory=list)  # the leader's memory after it has parsed all objects
    start_seconds: list[float] = field(default_factory=list)
    fresh_mb: list[float] = field(default_factory=list)  # each member's memory without objects
    full_mb: list[float] = field(default_factory=list)  # each member's memory with OBJECTS objects
    idle_percent: list[float] = field(default_factory=list)
    elections: list[int] = field(default_factory=list)  # how far the Raft term rose while the main thread was busy


def measure(sides: Sequence[str], *, brief: bool = False) -> Report:
    """Measures the named sides ("fairway", "etcd"). `brief` leaves out the reads, and has fewer rounds."""
    rounds = BRIEF_ROUNDS if brief else ROUNDS
    loads = [load for load in LOADS if load[0] == "write" or not brief]
    results = {"fairway": Results(), "etcd": Results()}
    grpc_deploys: list[Load] = []
    grpc_single: list[Load] = []
    side_classes = [side_class for side_class in (EtcdMembers, FairwayMembers) if side_class.name in sides]
    with contextlib.ExitStack() as stack:
        members: list[FairwayMembers | EtcdMembers] = []
        for side_class in side_classes:
            members.append(side_class(FOLDER))
            stack.enter_context(members[-1])
        for member in members:
            _measure_idle(member, results[member.name])
        foreign_cpu_shares = {load: _alternate(members, results, *load, rounds) for load in loads}
        for _ in range(FAILOVERS):
            for member in members:
                results[member.name].failover_seconds.append(member.failover_seconds())
                _print_progress(
                    member.name, f"{results[member.name].failover_seconds[-1]:.2f} s from the leader's end to a write"
                )
                if isinstance(member, FairwayMembers):
                    term_before, term_after = member.term_after_burning(BURN_SECONDS)
                    results[member.name].elections.append(term_after - term_before)
        for _ in range(FAILOVERS):
            time.sleep(SETTLE_SECONDS)
            for member in members:
                results[member.name].frozen_seconds.append(member.failover_seconds(signal.SIGSTOP))
    for side_class in side_classes:
        with side_class(FOLDER) as member:  # new members: the loads have left more objects on the faster side
            _measure_with_objects(member, results[member.name])
    if "fairway" in sides:
        with GrpcSide() as lab:
            grpc_single += [lab.write_singly(64, WINDOW_SECONDS) for _ in range(rounds)]
            grpc_deploys += [lab.write(64, 2 * WINDOW_SECONDS) for _ in range(rounds)]
            _print_progress("fairway", f"gRPC: {[round(load.per_second) for load in grpc_deploys]} writes/s in deploys")
    return _report(results["fairway"], results["etcd"], grpc_deploys, grpc_single, foreign_cpu_shares)


def _print_progress(side: str, text: str) -> None:
    print(f"{side}: {text}", file=sys.stderr, flush=True)


def _measure_idle(members: FairwayMembers | EtcdMembers, results: Results) -> None:
    time.sleep(SETTLE_SECONDS)
    results.idle_percent = cpu_percent([[pid] for pid in members.pids()], IDLE_SECONDS)
    results.fresh_mb = [pss_mb([pid]) for pid in members.pids()]
    _print_progress(members.name, f"idle {[round(percent, 2) for percent in results.idle_percent]} % of a core each")


def _alternate(
    members: Sequence[FairwayMembers | EtcdMembers],
    results: dict[str, Results],
    operation: str,
    clients: int,
    count: int,
) -> float:
    """Runs one load on each side in turn. Stores the least disturbed rounds, and returns other processes' CPU share."""

    def one_round() -> list[Load]:
        return [_load(member, operation, clients) for member in members]

    rounds, share = calmest(count, lambda: [pid for member in members for pid in member.pids()], one_round)
    for position, side in enumerate(members):
        results[side.name].loads[operation, clients] = [loads[position] for loads in rounds]
    return share


def _load(members: FairwayMembers | EtcdMembers, operation: str, clients: int) -> Load:
    load = members.write(clients, WINDOW_SECONDS) if operation == "write" else members.read(clients, WINDOW_SECONDS)
    _print_progress(
        members.name,
        f"{operation} by {clients}: {load.per_second:.0f}/s, {load.p50_ms:.2f} ms median, {load.p99_ms:.2f} ms p99",
    )
    return load


def _measure_with_objects(members: FairwayMembers | EtcdMembers, results: Results) -> None:
    members.fill(OBJECTS)
    time.sleep(SETTLE_SECONDS)
    results.full_mb = [pss_mb([pid]) for pid in members.pids()]
    if isinstance(members, FairwayMembers):
        members.leader.ask("walk")
        results.walked_mb = [pss_mb([members.leader.pid])]
    results.start_seconds = [members.restart_seconds() for _ in range(2)]
    _print_progress(members.name, f"{results.full_mb} MB and {results.start_seconds} s to start with {OBJECTS} objects")


def _report(
    fairway: Results,
    etcd: Results,
    grpc_deploys: list[Load],
    grpc_single: list[Load],
    foreign_cpu_shares: dict[tuple[str, int], float],
) -> Report:
    report = Report("raft", f"Three members, every write on the disks of a majority, values of {VALUE_BYTES} bytes")
    for label, clients in LOADS:
        fairway_loads = fairway.loads.get((label, clients), [])
        etcd_loads = etcd.loads.get((label, clients), [])
        if clients == 1:
            for name, attribute in (("median", "p50_ms"), ("99th percentile", "p99_ms")):
                row = _comparison_row(
                    f"{label}, one client, {name}", "ms", fairway_loads, etcd_loads, attribute, larger_is_better=False
                )
                report.rows.append(_with_bar(row, ONE_WRITE_RATIO_MIN) if (label, name) == ("write", "median") else row)
        else:
            row = _comparison_row(
                f"{label}s, {clients} clients", "per s", fairway_loads, etcd_loads, "per_second", larger_is_better=True
            )
            report.rows.append(_with_bar(row, MANY_WRITES_RATIO_MIN) if label == "write" else row)
    etcd_loads = etcd.loads.get(("write", 64), [])
    row = _comparison_row(
        f"objects by gRPC, 64 clients, {SERVICES + 1} a call",
        "per s",
        grpc_deploys,
        etcd_loads,
        "per_second",
        larger_is_better=True,
    )
    report.rows.append(_with_bar(row, GRPC_RATIO_MIN))
    row = _comparison_row("configs by gRPC, 64 clients, 1 a call", "per s", grpc_single, etcd_loads, "per_second", True)
    report.rows.append(_with_bar(row, GRPC_RATIO_MIN))
    for label, unit, fairway_values, etcd_values, limit in (
        ("leader killed to next write", "s", fairway.failover_seconds, etcd.failover_seconds, FAILOVER_SECONDS_MAX),
        ("leader frozen to next write", "s", fairway.frozen_seconds, etcd.frozen_seconds, None),
        (f"start with {OBJECTS} objects", "s", fairway.start_seconds, etcd.start_seconds, START_SECONDS_MAX),
        ("memory of a fresh member", "MB PSS", fairway.fresh_mb, etcd.fresh_mb, None),
        ("idle member", "% of a core", fairway.idle_percent, etcd.idle_percent, IDLE_PERCENT_MAX),
    ):
        ratio = quotient(etcd_values, fairway_values)
        met = max(fairway_values) <= limit if fairway_values and limit is not None else None
        bar = f"at most {limit:g} {unit}" if limit is not None else ""
        report.rows.append(Row(label, unit, fairway_values, "etcd", etcd_values, "etcd's / Fairway's", ratio, bar, met))
    for label, memory_mb in (
        (f"memory with {OBJECTS} objects", fairway.full_mb),
        ("the same, all parsed", fairway.walked_mb),
    ):
        row = Row(
            label, "MB PSS", memory_mb, "etcd", etcd.full_mb, "etcd's / Fairway's", quotient(etcd.full_mb, memory_mb)
        )
        report.rows.append(_with_bar(row, 1.0) if memory_mb is fairway.full_mb else row)
    elections = [float(count) for count in fairway.elections]
    report.rows.append(
        Row(
            f"elections while the main thread is busy {BURN_SECONDS:g} s",
            "",
            elections,
            "etcd",
            [],
            "",
            None,
            "none",
            max(elections) == 0 if elections else None,
        )
    )
    report.notes += [
        f"{len(NAMES)} members a side; ours by mutual TLS, etcd's without TLS. Sides alternate in windows "
        f"of {WINDOW_SECONDS:g} s, the {ROUNDS} calmest rounds of {ROUNDS * ROUNDS_FACTOR_MAX}; values are medians.",
        "Share of the machine that others used in those rounds: "
        + ", ".join(f"{label} by {clients} {share:.0%}" for (label, clients), share in foreign_cpu_shares.items()),
        "Ours is asked at the proposal interface, in the leader's process; etcd by its gRPC API with grpcio's asyncio "
        "client at the leader, which costs as much CPU as etcd itself on a machine of two cores.",
        "Memory of ours counts every process: Python, TLS, two copies of the tables (readers and consensus).",
        "A member parses all objects of a table when it walks through it, as a leader does with tasks and services.",
        "A killed leader's connections close; a frozen one's stay open, as after a power cut.",
    ]
    return report


def _comparison_row(
    label: str, unit: str, fairway_loads: list[Load], etcd_loads: list[Load], attribute: str, larger_is_better: bool
) -> Row:
    fairway_values = [float(getattr(load, attribute)) for load in fairway_loads]
    etcd_values = [float(getattr(load, attribute)) for load in etcd_loads]
    ratio = quotient(fairway_values, etcd_values) if larger_is_better else quotient(etcd_values, fairway_values)
    name = "Fairway's / etcd's" if larger_is_better else "etcd's / Fairway's"
    return Row(label, unit, fairway_values, "etcd", etcd_values, name, ratio)


def _with_bar(row: Row, ratio_min: float) -> Row:
    bar = f"at least {ratio_min:g}"
    met = row.ratio >= ratio_min if row.ratio is not None else None
    return Row(row.what, row.unit, row.fairway, row.peer_name, row.peer, row.ratio_name, row.ratio, bar, met)
