"""Identifies helper processes that outlive the daemon, so that the next daemon can find them."""

from __future__ import annotations

from pathlib import Path

_STARTED_FIELD = 19  # index of `starttime` in proc_pid_stat(5), counting from the field after the name


def start_time(pid: int) -> int:
    """Returns a process's start time in ticks since boot, or 0 if it does not exist or is a zombie.

    Together with the pid, it identifies the process even if pids are reused.
    """
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        return 0 if fields[0] in ("Z", "X") else int(fields[_STARTED_FIELD])
    except (OSError, ValueError, IndexError):
        return 0
