"""Wraps system calls that Python 3.11 lacks: unshare(2), setns(2), mount(2), umount2(2) and pivot_root(2)."""

from __future__ import annotations

import ctypes
import os

# <linux/sched.h>
NEW_MOUNT = 0x00020000
NEW_UTS = 0x04000000
NEW_IPC = 0x08000000
NEW_PID = 0x20000000
NEW_NET = 0x40000000
# <sys/mount.h>
MOUNT_NO_SUID = 0x2
MOUNT_NO_DEVICES = 0x4
MOUNT_NO_EXECUTION = 0x8
MOUNT_BIND = 0x1000
MOUNT_RECURSIVE = 0x4000
MOUNT_PRIVATE = 0x40000
UNMOUNT_DETACH = 0x2

_libc = ctypes.CDLL(None, use_errno=True)


def _check_result(result: int, what: str) -> None:
    if result != 0:
        number = ctypes.get_errno()
        raise OSError(number, f"{what}: {os.strerror(number)}")


def unshare(flags: int) -> None:
    """Moves the caller into the new namespaces named in `flags`. Raises OSError."""
    _check_result(_libc.unshare(ctypes.c_int(flags)), "unshare")


def enter_network(pid: int) -> None:
    """Moves the calling thread into the network namespace of a process."""
    with open(f"/proc/{pid}/ns/net") as namespace:  # noqa: PTH123
        _check_result(_libc.setns(namespace.fileno(), ctypes.c_int(NEW_NET)), "setns")


def mount(source: str, target: str, kind: str = "", flags: int = 0, options: str = "") -> None:
    """Calls mount(2). Raises OSError that names the target."""
    _check_result(
        _libc.mount(source.encode(), target.encode(), kind.encode(), ctypes.c_ulong(flags), options.encode()),
        f"mount of {source} on {target}",
    )


def unmount(target: str, flags: int = 0) -> None:
    """Calls umount2(2). Raises OSError that names the target."""
    _check_result(_libc.umount2(target.encode(), ctypes.c_int(flags)), f"unmount of {target}")


def change_root(folder: str) -> None:
    """Makes the mount at `folder` the root of the caller's mount namespace, and detaches the old root."""
    os.chdir(folder)
    _check_result(_libc.pivot_root(b".", b"."), f"change of the root to {folder}")
    unmount(".", UNMOUNT_DETACH)
    os.chdir("/")
