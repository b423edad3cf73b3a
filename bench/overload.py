"""Checks that CPU-starved voters neither drop the workers' sessions nor replace healthy tasks.

A session is a worker's connection to the leader. `cluster.fleet` sends a command to the simulated workers, and returns
their counters. In a "storm", all workers reconnect at once.
A "bar" is a result's target, and a "lab" is a test cluster on this machine.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Sequence

from bench.scale.cluster import VOTERS, Cluster, running_cluster
from bench.scale.rows import Rows
from bench.scale.worker import TASKS_PER_HOST
from bench.size import sized  # sized(a, b) is a in a real run, and b in a smoke test
from bench.table import Report, Row
from lab.cgroups import CPU_MILLIS_MIN

CPU_MILLIS_BY_WORKERS = sized({40: 60, 100: 100}, {10: 500})  # number of workers -> each voter's CPU limit
IDLE_SECONDS, STORM_SECONDS = sized((10.0, 20.0), (1.0, 1.0))
CALM_SECONDS = sized(45.0, 3.0)  # a recovery must last this long, since the leader may yet declare a host down
RECOVERY_SECONDS_MAX = 420.0  # longer than the leader may postpone declaring hosts down (`timing.host_hold_s`)
POLL_SECONDS = 0.5


def measure(_sides: Sequence[str]) -> Report:
    report = Report("overload", f"Three throttled voters, and simulated workers with {TASKS_PER_HOST} tasks each")
    for workers, cpu_millis in CPU_MILLIS_BY_WORKERS.items():
        title = f"{workers} workers, {cpu_millis / 1000:.0%} of a core"
        with running_cluster(profiled=False) as cluster:
            Rows(cluster, None).fill(workers)
            report.rows += _lose_a_tenth(cluster, cpu_millis, f"{title}, a tenth lost")
            report.rows += _end_a_storm(cluster, cpu_millis, f"{title}, a storm")
    report.notes += [
        f"In a storm, all workers reconnect while the voters have {CPU_MILLIS_MIN / 1000:.0%} for {STORM_SECONDS:g} s.",
        f"Recovered means that all workers are in session and all tasks run, and that this lasts {CALM_SECONDS:g} s.",
    ]
    return report


def _lose_a_tenth(cluster: Cluster, cpu_millis: int, title: str) -> list[Row]:
    before = cluster.fleet()
    _throttle_voters(cluster, cpu_millis)
    time.sleep(IDLE_SECONDS)
    cluster.fleet("lose", before["hosts"] // 10)
    recovery = _recovery(cluster, title)
    after = cluster.fleet()
    replaced_count = after["tasks_started"] - before["tasks_started"] - after["tasks_lost"]
    return [
        recovery,
        _must_be_zero_row(f"{title}: healthy tasks replaced", max(replaced_count, 0)),
        _must_be_zero_row(f"{title}: sessions lost", after["sessions_ended"] - before["sessions_ended"]),
    ]


def _end_a_storm(cluster: Cluster, cpu_millis: int, title: str) -> list[Row]:
    _throttle_voters(cluster, CPU_MILLIS_MIN)
    before = cluster.fleet("hang_up")
    time.sleep(STORM_SECONDS)
    _throttle_voters(cluster, cpu_millis)
    recovery = _recovery(cluster, title)
    replaced_count = cluster.fleet()["tasks_started"] - before["tasks_started"]
    return [recovery, _must_be_zero_row(f"{title}: healthy tasks replaced", replaced_count)]


def _throttle_voters(cluster: Cluster, cpu_millis: int) -> None:
    for voter in VOTERS:
        cluster.lab.throttle(voter, cpu_millis)


def _recovery(cluster: Cluster, title: str) -> Row:
    """Waits for a lasting recovery. Polls only the workers, since a call to the leader would add to its load."""
    started_s = last_unhealthy_s = time.monotonic()
    counters = cluster.fleet()
    while time.monotonic() - last_unhealthy_s < CALM_SECONDS and last_unhealthy_s - started_s < RECOVERY_SECONDS_MAX:
        time.sleep(POLL_SECONDS)
        previous = counters
        counters = cluster.fleet()
        if (counters["connected"], counters["ready"], counters["sessions"]) != (
            counters["hosts"],
            cluster.tasks,
            previous["sessions"],
        ):
            last_unhealthy_s = time.monotonic()
    print(f"{title}: {counters['connected']} in session, {counters['ready']} tasks ready", file=sys.stderr, flush=True)
    elapsed_s = last_unhealthy_s - started_s
    bar = f"under {RECOVERY_SECONDS_MAX:g}"
    return Row(f"{title}: recovered after", "s", [elapsed_s], "", [], "", None, bar, elapsed_s < RECOVERY_SECONDS_MAX)


def _must_be_zero_row(label: str, count: int) -> Row:
    return Row(label, "", [count], "", [], "", None, "none", count == 0)
