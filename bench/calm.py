"""Detects other load on the machine, so that benchmarks can wait for it to end or discard disturbed rounds."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TypeVar

from bench.process_cost import cpu_seconds
from bench.size import sized

FOREIGN_SHARE_CALM = 0.05  # of all processors; below it a round counts as undisturbed
ROUNDS_FACTOR_MAX = sized(3, 1)  # rounds tried at most, per round wanted

QUIET_SHARE_MAX = 0.1  # of all processors
QUIET_WINDOW_SECONDS = 0.5
QUIET_WAIT_SECONDS_MAX = sized(15.0, 0.0)

T = TypeVar("T")


def wait_quiet() -> None:
    """Waits for the machine to be idle, so that one side's cleanup misses the other's turn. Gives up eventually."""
    if not QUIET_WAIT_SECONDS_MAX:
        return  # a sync would stall the tests that run beside a tiny run
    os.sync()
    deadline = time.monotonic() + QUIET_WAIT_SECONDS_MAX
    while time.monotonic() < deadline:
        before = _busy_seconds()
        time.sleep(QUIET_WINDOW_SECONDS)
        if _busy_seconds() - before < QUIET_SHARE_MAX * QUIET_WINDOW_SECONDS * (os.cpu_count() or 1):
            return


def calmest(rounds: int, pids: Callable[[], Sequence[int]], run: Callable[[], T]) -> tuple[list[T], float]:
    """Repeats `run` until `rounds` rounds were undisturbed, or ROUNDS_FACTOR_MAX times as many have run.

    Returns the results of the calmest rounds, and the median share of the machine that other processes used in them.
    `pids` lists the measured processes besides this one.
    """
    found: list[tuple[float, int, T]] = []
    for number in range(rounds * ROUNDS_FACTOR_MAX):
        before = _foreign_seconds(pids())
        began = time.monotonic()
        result = run()
        capacity = (time.monotonic() - began) * (os.cpu_count() or 1)
        found.append((max(_foreign_seconds(pids()) - before, 0.0) / capacity, number, result))
        if sum(share < FOREIGN_SHARE_CALM for share, _, _ in found) >= rounds:
            break
    kept = sorted(found, key=lambda item: item[:2])[:rounds]
    return [result for _, _, result in kept], kept[len(kept) // 2][0]


def _foreign_seconds(pids: Sequence[int]) -> float:
    """Returns the CPU time that all other processes have used so far."""
    return _busy_seconds() - cpu_seconds([*pids, os.getpid()])


def _busy_seconds() -> float:
    """Returns the busy time of all processors (proc(5): user, nice, system, idle, iowait, irq, softirq, steal)."""
    ticks = [int(field) for field in Path("/proc/stat").read_text().splitlines()[0].split()[1:9]]
    return (sum(ticks) - ticks[3] - ticks[4]) / os.sysconf("SC_CLK_TCK")
