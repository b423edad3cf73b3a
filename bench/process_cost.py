"""Reads the memory and CPU use of processes from the kernel."""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Sequence
from pathlib import Path

from lab.processes import identify_process, namespace_pids


def pss_mb(pids: Sequence[int]) -> float:
    """Sums the proportional set sizes in megabytes (smaps_rollup, proc(5)). Ended processes count as 0."""
    total_kib = 0
    for pid in pids:
        try:
            text = Path(f"/proc/{pid}/smaps_rollup").read_text()
        except OSError:
            continue
        total_kib += sum(int(line.split()[1]) for line in text.splitlines() if line.startswith("Pss:"))
    return total_kib * 1024 / 1e6


def shims_beside(pid: int) -> list[int]:
    """Returns the containerd shims in the same PID namespace as `pid`."""
    return programs_beside(pid, "containerd-shim")


def programs_beside(pid: int, name: str) -> list[int]:
    """Returns the processes in the same PID namespace as `pid` whose names begin with `name`."""
    pids = []
    for candidate in namespace_pids(identify_process(pid)).values():
        with contextlib.suppress(OSError):
            if Path(f"/proc/{candidate}/comm").read_text().startswith(name):
                pids.append(candidate)
    return pids


def kernel_mb() -> float:
    """Returns the kernel's own memory: slabs, stacks, page tables and per-CPU data (proc(5), meminfo)."""
    kinds = ("Slab:", "KernelStack:", "PageTables:", "Percpu:")
    lines = Path("/proc/meminfo").read_text().splitlines()
    return sum(int(line.split()[1]) for line in lines if line.startswith(kinds)) * 1024 / 1e6


def cpu_seconds(pids: Sequence[int]) -> float:
    """Returns the user and system time of the processes so far, without their children's."""
    return sum(user_and_kernel_seconds(pids))


def exact_cpu_seconds(pid: int) -> float:
    """Returns a process's CPU time to the nanosecond, from its CPU clock (clock_getcpuclockid(3))."""
    return time.clock_gettime(~pid << 3 | 2)


def peak_mb(pid: int) -> float:
    """Returns the process's peak resident size."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("VmHWM:")) * 1024 / 1e6


def user_and_kernel_seconds(pids: Sequence[int]) -> tuple[float, float]:
    user = kernel = 0
    for pid in pids:
        try:
            fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        except OSError:
            continue
        user = user + int(fields[11])
        kernel = kernel + int(fields[12])
    return user / os.sysconf("SC_CLK_TCK"), kernel / os.sysconf("SC_CLK_TCK")


def cpu_percent(groups: Sequence[Sequence[int]], seconds: float) -> list[float]:
    """Returns each group's CPU use over the next `seconds`, in per cent of one core."""
    before = [cpu_seconds(group) for group in groups]
    started_s = time.monotonic()
    time.sleep(seconds)
    elapsed_s = time.monotonic() - started_s
    return [(cpu_seconds(group) - start) / elapsed_s * 100 for group, start in zip(groups, before, strict=True)]
