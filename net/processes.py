"""Programs of the network that outlive the daemon, and that the next daemon must know again."""

from __future__ import annotations

from pathlib import Path

_STARTED_FIELD = 19  # of proc_pid_stat(5), counted from the one after the name


def start_time(pid: int) -> int:
    """When a process was started, in ticks since boot: with its id it names one process for good. 0: there is none,
    or one that has ended and that nobody has waited for yet."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
        return 0 if fields[0] in ("Z", "X") else int(fields[_STARTED_FIELD])
    except (OSError, ValueError, IndexError):
        return 0
