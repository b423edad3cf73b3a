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
    left = set(inodes) - {0}
    found: dict[int, Owner] = {}
    if not left:
        return found
    for process in Path("/proc").iterdir():
        if not left:
            break
        if process.name.isdecimal():
            held = _sockets(process) & left
            if held:
                owner = Owner(_text(process / "comm").strip(), _text(process / "cgroup"))
                found.update(dict.fromkeys(held, owner))
                left -= held
    return found


def own_sockets() -> set[int]:
    """Returns the inodes of this process's sockets."""
    return _sockets(Path("/proc/self"))


def _sockets(process: Path) -> set[int]:
    found = set()
    try:
        for name in os.listdir(process / "fd"):  # noqa: PTH208 - a Path for each of thousands would cost more
            try:
                target = os.readlink(process / "fd" / name)  # noqa: PTH115
            except OSError:
                continue
            if target.startswith(_PREFIX):
                found.add(int(target[len(_PREFIX) : -1]))
    except OSError:
        return found  # it has just ended
    return found


def _text(path: Path) -> str:
    try:
        return path.read_text(errors="replace")
    except OSError:
        return ""
