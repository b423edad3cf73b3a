"""Identifies, checks and kills processes that outlive the command that started them."""

from __future__ import annotations

import contextlib
import fcntl
import os
import signal
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from lab.layout import LabError

_FITHAW = 0xC0045878  # <linux/fs.h>
_GONE_POLL_SECONDS = 0.005


@dataclass(frozen=True)
class ProcessIdentity:
    """Identifies a process despite PID reuse, by its PID and start time in ticks since boot."""

    pid: int
    started_ticks: int


def _stat_fields(pid: int) -> list[str] | None:
    """Returns the fields of /proc/PID/stat from the state (field 3 in proc(5)), or None if it is gone."""
    try:
        text = Path(f"/proc/{pid}/stat").read_text()
    except (FileNotFoundError, ProcessLookupError):
        return None
    return text.rpartition(")")[2].split()


def identify_process(pid: int) -> ProcessIdentity:
    """Identifies a process. Raises LabError if it does not exist."""
    fields = _stat_fields(pid)
    if fields is None:
        raise LabError(f"process {pid} ended as soon as it was started")
    return ProcessIdentity(pid, int(fields[19]))


def alive(process: ProcessIdentity) -> bool:
    """Returns whether the process exists and is not a zombie.

    A namespace's init becomes a zombie only after all its other processes have exited (pid_namespaces(7)), so there is
    no need to wait until it is reaped.
    """
    fields = _stat_fields(process.pid)
    return fields is not None and int(fields[19]) == process.started_ticks and fields[0] not in "ZX"


def kill_and_wait(process: ProcessIdentity, timeout_seconds: float = 20.0, thaw: Sequence[int] = ()) -> None:
    """Kills the process, if it exists, and waits for it to exit. Raises LabError on timeout.

    `thaw` has descriptors of file systems that may be frozen, which would keep their writers from dying.
    """
    deadline = time.monotonic() + timeout_seconds
    while alive(process):
        with contextlib.suppress(ProcessLookupError):
            os.kill(process.pid, signal.SIGKILL)
        _thaw(thaw)
        if time.monotonic() > deadline:
            raise LabError(f"process {process.pid} does not end {timeout_seconds:.0f} s after SIGKILL")
        time.sleep(_GONE_POLL_SECONDS)
    _thaw(thaw)  # the process may have frozen a file system just before it died
    with contextlib.suppress(ChildProcessError):
        os.waitpid(process.pid, os.WNOHANG)


def _thaw(folders: Sequence[int]) -> None:
    for folder in folders:
        with contextlib.suppress(OSError):
            fcntl.ioctl(folder, _FITHAW)


def namespace_pids(init: ProcessIdentity) -> dict[int, int]:
    """Maps the PIDs in the namespace of `init` to PIDs on the machine."""
    try:
        namespace = Path(f"/proc/{init.pid}/ns/pid").readlink()
    except OSError:
        return {}
    pids: dict[int, int] = {}
    for entry in Path("/proc").iterdir():
        if not entry.name.isdigit():
            continue
        try:
            if (entry / "ns/pid").readlink() != namespace:
                continue
            status = (entry / "status").read_text()
        except OSError:
            continue  # the process has just exited
        for line in status.splitlines():
            if line.startswith("NSpid:"):
                pids[int(line.split()[-1])] = int(entry.name)
    return pids
