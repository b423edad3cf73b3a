"""Reads this process's table of mounts (proc_pid_mountinfo(5)). All functions block, and raise OSError."""

from __future__ import annotations

import os
import re
from dataclasses import dataclass
from pathlib import Path

_OCTAL = re.compile(rb"\\([0-7]{3})")


@dataclass(frozen=True)
class Mount:
    id: int
    disk: str  # MAJOR:MINOR of the file system, which all its mounts share until a reboot
    point: Path
    read_only: bool
    file_system: str
    source: str


def mounts() -> dict[int, Mount]:
    """Returns all mounts by id, including those that others cover."""
    table = {}
    for line in filter(None, Path("/proc/self/mountinfo").read_bytes().split(b"\n")):
        fields = [os.fsdecode(_OCTAL.sub(lambda code: bytes([int(code[1], 8)]), field)) for field in line.split(b" ")]
        file_system, source = fields[fields.index("-", 6) + 1 :][:2]
        read_only = "ro" in fields[5].split(",")
        table[int(fields[0])] = Mount(int(fields[0]), fields[2], Path(fields[4]), read_only, file_system, source)
    return table


def mount_id(path: Path) -> int:
    """Returns the id of the mount to which a path leads."""
    file = os.open(path, os.O_PATH | os.O_CLOEXEC)
    try:
        fields = Path(f"/proc/self/fdinfo/{file}").read_text().split()
    finally:
        os.close(file)
    return int(fields[fields.index("mnt_id:") + 1])


def mount_of(path: Path) -> Mount:
    """Returns the mount to which a path leads. One of another mount namespace has only its id."""
    number = mount_id(path)
    return mounts().get(number) or Mount(number, "", path, False, "", "")
