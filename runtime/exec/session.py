"""Kills all processes of a session (setsid(2)), including orphans. Blocks.

runc makes each exec process a session leader. Its descendants stay in that session unless they detach on purpose.
"""

from __future__ import annotations

import os
import signal
from contextlib import suppress
from pathlib import Path

from runtime.cgroups import start_time, stat_fields

_PROC = Path("/proc")
_SESSION = 3  # index among the fields after the name in proc_pid_stat(5)
ROUNDS_MAX = 10


def kill_session(leader: int, leader_start_time: int) -> int:
    """Sends SIGKILL to the session of `leader`, which may have exited, and returns the number killed.

    The kernel does not reuse the id of a session that has members, so a reused PID means that the session is empty.
    """
    actual_start_time = start_time(leader)
    if leader <= 1 or actual_start_time not in (0, leader_start_time):
        return 0
    killed_pids: set[int] = set()
    for _ in range(ROUNDS_MAX):  # a process may have forked since the last round
        members = [pid for pid in _process_ids() if pid not in killed_pids and _session_of(pid) == leader]
        if not members:
            break
        for process_id in members:
            _kill(process_id, leader)
        killed_pids.update(members)
    return len(killed_pids)


def _kill(process_id: int, leader: int) -> None:
    with suppress(OSError):
        pidfd = os.pidfd_open(process_id)
        try:
            if _session_of(process_id) == leader:  # the PID may have been reused
                signal.pidfd_send_signal(pidfd, signal.SIGKILL)
        finally:
            os.close(pidfd)


def _process_ids() -> list[int]:
    return [int(entry.name) for entry in _PROC.iterdir() if entry.name.isdecimal()]


def _session_of(process_id: int) -> int:
    fields = stat_fields(process_id)
    return int(fields[_SESSION]) if fields else 0
