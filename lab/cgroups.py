"""Manages the cgroups of a lab (a test cluster on one machine) and of its hosts, in cgroup v1 and v2."""

from __future__ import annotations

import contextlib
import os
import signal
import time
from pathlib import Path

CPU_WEIGHT_PER_HOST = 2  # the CPU weight of two processes: one for fairwayd, one for containerd and the tasks
CPU_PERIOD_US = 50_000
CPU_MILLIS_MIN = 20  # the kernel accepts no quota below 1 ms
_ROOT = Path("/sys/fs/cgroup")
# The hierarchies that a host's daemons join. cpuset is left out because its CPUs and memory nodes must be set first,
# which runc does itself.
_JOINED_HIERARCHIES = ("memory", "cpu", "cpuacct", "pids", "freezer", "unified", "systemd")
_REMOVE_POLL_SECONDS = 0.02


def _is_v2() -> bool:
    return (_ROOT / "cgroup.controllers").exists()


def hierarchies() -> list[Path]:
    """Returns the roots of the cgroup hierarchies: one with v2, and one per controller with v1."""
    if _is_v2():
        return [_ROOT]
    if not _ROOT.is_dir():
        return []
    return sorted(entry for entry in _ROOT.iterdir() if (entry / "cgroup.procs").exists())


def lab_group(lab: str) -> str:
    """Returns the control group that contains all hosts of a lab."""
    return f"/fairway-lab-{lab}"


def cgroup_parent(lab: str, host: str) -> str:
    """Returns the parent cgroup of a host's containers, fairwayd's [containerd] cgroup_parent."""
    return f"{lab_group(lab)}/{host}"


def join(parent: str, pid: int) -> None:
    """Moves a process into `parent`/system. Skips any hierarchy in which that fails."""
    for root in hierarchies():
        if root != _ROOT and root.name not in _JOINED_HIERARCHIES:
            continue
        folder = root / parent.lstrip("/") / "system"
        with contextlib.suppress(OSError):
            folder.mkdir(parents=True, exist_ok=True)
            (folder / "cgroup.procs").write_text(str(pid))


def set_cpu_weight(lab: str, processes: int) -> None:
    """Gives a lab the CPU weight of `processes` processes. By default, a whole lab has the weight of one."""
    for root in hierarchies():
        if root == _ROOT or root.name == "cpu":
            name, default = ("cpu.weight", 100) if root == _ROOT else ("cpu.shares", 1024)
            (folder := root / lab_group(lab).lstrip("/")).mkdir(exist_ok=True)
            if (folder / name).exists():  # only with the cpu controller
                (folder / name).write_text(str(processes * default))


def freeze(group: str, *, frozen: bool) -> None:
    """Stops or continues all processes in and below `group`. Raises OSError."""
    if _is_v2():
        _write(_ROOT, group, "cgroup.freeze", int(frozen))
    else:
        _write(_ROOT / "freezer", group, "freezer.state", "FROZEN" if frozen else "THAWED")


def limit_cpu(group: str, cpu_millis: int) -> None:
    """Limits all processes in and below `group` together; 0 lifts the limit. Raises OSError."""
    quota_us = CPU_PERIOD_US * cpu_millis // 1000
    if _is_v2():
        _write(_ROOT, f"{group}/..", "cgroup.subtree_control", "+cpu")
        _write(_ROOT, group, "cpu.max", f"{quota_us or 'max'} {CPU_PERIOD_US}")
    else:
        _write(_ROOT / "cpu", group, "cpu.cfs_period_us", CPU_PERIOD_US)
        _write(_ROOT / "cpu", group, "cpu.cfs_quota_us", quota_us or -1)


def limit_memory(group: str, memory_bytes: int) -> None:
    """Limits all processes in and below `group` together, and keeps them from swapping. Raises OSError."""
    if _is_v2():
        _write(_ROOT, f"{group}/..", "cgroup.subtree_control", "+memory")
        root = _ROOT
        limit = "memory.max"
        swap = "memory.swap.max"
        swap_bytes = 0
    else:
        root = _ROOT / "memory"
        limit = "memory.limit_in_bytes"
        swap = "memory.memsw.limit_in_bytes"
        swap_bytes = memory_bytes
    _write(root, group, limit, memory_bytes)
    with contextlib.suppress(OSError):  # the kernel may lack swap accounting
        _write(root, group, swap, swap_bytes)


def _write(root: Path, group: str, name: str, value: object) -> None:
    (root / group.lstrip("/") / name).write_text(str(value))


def cpu_seconds(group: str) -> float:
    """Returns the CPU time of all processes that have run in or below `group`, or 0 if it does not exist."""
    with contextlib.suppress(OSError):
        return int(Path(f"{_ROOT}/cpuacct{group}/cpuacct.usage").read_text()) / 1e9
    with contextlib.suppress(OSError):
        return int(Path(f"{_ROOT}{group}/cpu.stat").read_text().split()[1]) / 1e6  # usage_usec comes first
    return 0.0


def remove(parent: str, timeout_seconds: float = 10.0) -> list[str]:
    """Kills all processes under `parent` and removes it. Returns the folders that could not be removed."""
    deadline = time.monotonic() + timeout_seconds
    while True:
        remaining = [folder for root in hierarchies() for folder in _folders(root / parent.lstrip("/"))]
        for folder in remaining:
            _end_processes(folder)
            with contextlib.suppress(OSError):
                folder.rmdir()
        remaining = [folder for folder in remaining if folder.is_dir()]
        if not remaining or time.monotonic() > deadline:
            return [str(folder) for folder in remaining]
        time.sleep(_REMOVE_POLL_SECONDS)


def _folders(top: Path) -> list[Path]:
    """Returns `top` and its descendants, deepest first, or [] if it does not exist."""
    if not top.is_dir():
        return []
    return [Path(folder) for folder, _, _ in os.walk(top, topdown=False)]


def _end_processes(folder: Path) -> None:
    try:
        pids = (folder / "cgroup.procs").read_text().split()
    except OSError:
        return
    for pid in pids:
        if int(pid) not in (0, os.getpid()):
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(pid), signal.SIGKILL)
