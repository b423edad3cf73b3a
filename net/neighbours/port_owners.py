"""Finds the programs that own sockets, from /proc (proc_pid_fd(5))."""

from __future__ import annotations

import os
from collections.abc import Collection
from pathlib import Path
from typing import NamedTuple

_PREFIX = "socket:["


class Owner(NamedTuple):
    program: str
    cgroups: str  # the content of /proc/PID/cgroup


def owners(inodes: Collection[int]) -> dict[int, Owner]:
    """Maps socket inodes to their visible owners. Scans all processes, which takes milliseconds for hundreds."""
    remaining = set(inodes) - {0}
    by_inode: dict[int, Owner] = {}
    if not remaining:
        return by_inode
    for process in Path("/proc").iterdir():
        if not remaining:
            break
        if process.name.isdecimal():
            process_inodes = _sockets(process) & remaining
            if process_inodes:
                owner = Owner(_text(process / "comm").strip(), _text(process / "cgroup"))
                by_inode.update(dict.fromkeys(process_inodes, owner))
                remaining -= process_inodes
    return by_inode


def own_sockets() -> set[int]:
    """Returns the inodes of this process's sockets."""
    return _sockets(Path("/proc/self"))


def _sockets(process: Path) -> set[int]:
    inodes = set()
    try:
        for name in os.listdir(process / "fd"):  # noqa: PTH208 - a Path for each of thousands would cost more
            try:
                target = os.readlink(process / "fd" / name)  # noqa: PTH115
            except OSError:
                continue
            if target.startswith(_PREFIX):
                inodes.add(int(target[len(_PREFIX) : -1]))
    except OSError:
        return inodes  # the process has just exited
    return inodes


def _text(path: Path) -> str:
    try:
        return path.read_text(errors="replace")
    except OSError:
        return ""
