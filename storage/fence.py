"""Implements the fence: a program that kills a volume's tasks and unmounts it when its lease expires.

    fence.py FOLDER CGROUP_PARENT [WATCHDOG]

All it needs from fairwayd is FOLDER/holds.json (storage/holds.py), which lists each volume's tasks, mounts and lease.
It exits when that file has no leases. It keeps enforcing an expired lease, because a suspended daemon may resume and
start a task. It uses only the standard library and locks its memory, because it must work even when the host's disks do
not.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import fcntl
import json
import os
import signal
import struct
import sys
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import IO, Any

HOLDS = "holds.json"
LOCK = "fence.lock"  # locked by the running fence, so that there is only one
ARMED = "fence.armed"  # locked once the fence enforces leases
FENCED = ".fenced"  # suffix after a volume's id; the file says when the fence last acted, and on which tasks
LOOK_S = 0.25  # longest time between two checks of the leases
WATCHDOG_S = 5
_CGROUPS = Path("/sys/fs/cgroup")
_WDIOC_SETTIMEOUT = 0xC0045706  # <linux/watchdog.h>
_FITHAW = 0xC0045878  # <linux/fs.h>
_MNT_DETACH = 2
_MCL_CURRENT = 1
_libc = ctypes.CDLL(None, use_errno=True)


def now_s() -> float:
    """Returns the time on the lease clock, which cannot be set and keeps running while the host is suspended."""
    return time.clock_gettime(time.CLOCK_BOOTTIME)


def try_lock(file: IO[Any]) -> bool:
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def read_leases(folder: Path) -> dict[str, Any]:
    try:
        holds = json.loads((folder / HOLDS).read_text())
    except FileNotFoundError:
        return {}
    return {name: hold for name, hold in holds.items() if hold["until_s"] is not None}


def _kill(cgroup_parent: str, task_id: str) -> bool:
    """Kills the processes of a task and its init containers, and returns whether there were any."""
    had_processes = False
    for root in (_CGROUPS, _CGROUPS / "freezer", _CGROUPS / "pids"):
        for task_cgroup in (root / cgroup_parent.strip("/")).glob(f"{task_id}*"):
            for group, _, _ in os.walk(task_cgroup):
                with contextlib.suppress(OSError):
                    Path(group, "cgroup.kill").write_text("1")
                with contextlib.suppress(OSError):
                    for pid in filter(None, map(int, Path(group, "cgroup.procs").read_text().split())):
                        had_processes = True
                        with contextlib.suppress(ProcessLookupError):
                            os.kill(pid, signal.SIGKILL)
                    Path(group, "freezer.state").write_text("THAWED")  # with cgroup v1, frozen processes do not die
    return had_processes


def _record_fencing(folder: Path, volume_id: str, tasks: list[str], at_s: float) -> None:
    """Records the fencing before the kill, so that the daemon can tell why a task has ended."""
    with contextlib.suppress(OSError):
        temporary = folder / f"{FENCED}.new"
        temporary.write_text(json.dumps({"at_s": at_s, "tasks": tasks}))
        temporary.replace(folder / f"{volume_id}{FENCED}")


def _unmount(paths: list[str]) -> None:
    for path in paths:
        with contextlib.suppress(OSError), contextlib.ExitStack() as stack:
            stack.callback(os.close, mount_point := os.open(path, os.O_PATH))
            if not _libc.umount2(os.fsencode(path), _MNT_DETACH):
                stack.callback(os.close, mount_root := os.open(".", os.O_RDONLY, dir_fd=mount_point))
                fcntl.ioctl(mount_root, _FITHAW)  # a task that waits in a frozen file system cannot die


def _open_watchdog(path: str) -> int:
    device = os.open(path, os.O_WRONLY)
    try:
        timeout_s = struct.unpack("i", fcntl.ioctl(device, _WDIOC_SETTIMEOUT, struct.pack("i", WATCHDOG_S)))[0]
    except OSError as error:
        # ENOTTY means that the path is not a device, but a FIFO to a program that owns the watchdog.
        timeout_s = WATCHDOG_S if error.errno == errno.ENOTTY else 0
    if not 0 < timeout_s <= WATCHDOG_S:
        os.write(device, b"V")
        sys.exit(f"{path} does not take a timeout of {WATCHDOG_S} s")
    return device


def enforce(
    folder: Path,
    leases: dict[str, Any],
    clock: Callable[[], float],
    kill: Callable[[str], bool],
    unmount: Callable[[str, list[str]], None],
) -> tuple[bool, float]:
    """Enforces expired leases. Returns whether their tasks were already gone, and when to check again."""
    tasks_gone = True
    next_s = clock() + LOOK_S
    for name, lease in leases.items():
        if lease["until_s"] > clock():
            next_s = min(next_s, lease["until_s"])
            continue
        _record_fencing(folder, name, lease["tasks"], clock())
        for task_id in lease["tasks"]:
            tasks_gone &= not kill(task_id)
        unmount(name, lease["mounts"])
    return tasks_gone, next_s


def _watch(folder: Path, cgroup_parent: str, watchdog: int | None) -> None:
    """Enforces leases until none is left. Unmounts run in threads, because they may hang."""
    unmounting: dict[str, threading.Thread] = {}

    def unmount(name: str, mounts: list[str]) -> None:
        if name not in unmounting:
            with contextlib.suppress(RuntimeError):  # out of threads: retry on the next pass
                unmounting[name] = threading.Thread(target=_unmount, args=(mounts,))
                unmounting[name].start()

    while leases := read_leases(folder):
        unmounting = {name: thread for name, thread in unmounting.items() if thread.is_alive()}
        unmounts_done = not unmounting
        tasks_gone, next_s = enforce(folder, leases, now_s, partial(_kill, cgroup_parent), unmount)
        if watchdog is not None and tasks_gone and unmounts_done:
            os.write(watchdog, b".")
        time.sleep(max(next_s - now_s(), 0))


def main(folder: Path, parent: str, watchdog_path: str = "") -> None:
    with contextlib.suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text("-1000")
    with contextlib.suppress(OSError):
        os.nice(-20)
    _libc.mlockall(_MCL_CURRENT)
    # Recheck after unlocking: the daemon may have just added a lease, seen the locks, and so not started another fence.
    while read_leases(folder):
        with (folder / LOCK).open("a") as instance_lock, (folder / ARMED).open("a") as armed:
            if not try_lock(instance_lock):
                return
            watchdog = _open_watchdog(watchdog_path) if watchdog_path else None
            fcntl.flock(armed, fcntl.LOCK_EX)
            _watch(folder, parent, watchdog)
            if watchdog is not None:
                os.write(watchdog, b"V")  # disarms it
                os.close(watchdog)


if __name__ == "__main__":
    main(Path(sys.argv[1]), *sys.argv[2:])
