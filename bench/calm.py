"""Detects other load on the machine, so that benchmarks can wait for it to end or discard disturbed rounds.

A "side" is a system under test.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TypeVar

from bench.process_cost import cpu_seconds
from bench.size import sized  # sized(a, b) is a in a real run, and b in a smoke test

FOREIGN_SHARE_CALM = 0.05  # a round is undisturbed if other processes use less than this share of all CPUs
ROUNDS_FACTOR_MAX = sized(3, 1)  # at most this many rounds are run for each round that is needed

QUIET_SHARE_MAX = 0.1  # the machine is idle if less than this share of all CPUs is busy
QUIET_WINDOW_SECONDS = 0.5
QUIET_WAIT_SECONDS_MAX = sized(15.0, 0.0)

T = TypeVar("T")


def wait_quiet() -> None:
    """Waits until the machine is idle, so that one side's cleanup does not slow down the next side.

    Returns after QUIET_WAIT_SECONDS_MAX at the latest.
    """
    if not QUIET_WAIT_SECONDS_MAX:
        return  # in a smoke test, other tests run in parallel, and a sync would stall them
    os.sync()
    deadline = time.monotonic() + QUIET_WAIT_SECONDS_MAX
    while time.monotonic() < deadline:
        before = _busy_seconds()
        time.sleep(QUIET_WINDOW_SECONDS)
        if _busy_seconds() - before < QUIET_SHARE_MAX * QUIET_WINDOW_SECONDS * (os.cpu_count() or 1):
            return


def calmest(rounds: int, pids: Callable[[], Sequence[int]], run: Callable[[], T]) -> tuple[list[T], float]:
    """Repeats `run` until `rounds` rounds were undisturbed, or ROUNDS_FACTOR_MAX times as many have run.

    Returns the results of the least disturbed rounds, and the median share of the CPUs that other processes used in
    them. `pids` lists the processes under test. Their CPU time and this process's do not count as a disturbance.
    """
    samples: list[tuple[float, int, T]] = []
    for number in range(rounds * ROUNDS_FACTOR_MAX):
        foreign_before_s = _foreign_seconds(pids())
        started_s = time.monotonic()
        result = run()
        capacity_cpu_s = (time.monotonic() - started_s) * (os.cpu_count() or 1)
        samples.append((max(_foreign_seconds(pids()) - foreign_before_s, 0.0) / capacity_cpu_s, number, result))
        if sum(share < FOREIGN_SHARE_CALM for share, _, _ in samples) >= rounds:
            break
    calmest_samples = sorted(samples, key=lambda item: item[:2])[:rounds]
    return [result for _, _, result in calmest_samples], calmest_samples[len(calmest_samples) // 2][0]


def _foreign_seconds(pids: Sequence[int]) -> float:
    """Returns the CPU time that all other processes have used so far."""
    return _busy_seconds() - cpu_seconds([*pids, os.getpid()])


def _busy_seconds() -> float:
    """Returns the busy time of all processors (proc(5): user, nice, system, idle, iowait, irq, softirq, steal)."""
    ticks = [int(field) for field in Path("/proc/stat").read_text().splitlines()[0].split()[1:9]]
    return (sum(ticks) - ticks[3] - ticks[4]) / os.sysconf("SC_CLK_TCK")
