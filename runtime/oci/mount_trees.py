"""Clones and attaches mounts through descriptors (open_tree(2), move_mount(2), setns(2))."""

from __future__ import annotations

import ctypes
import os
from pathlib import Path

# The same on every architecture.
_SYS_OPEN_TREE = 428
_SYS_MOVE_MOUNT = 429
# linux/mount.h
_OPEN_TREE_CLONE = 1
_OPEN_TREE_CLOEXEC = os.O_CLOEXEC
AT_FDCWD = -100
AT_EMPTY_PATH = 0x1000
AT_RECURSIVE = 0x8000
_MOVE_MOUNT_F_EMPTY_PATH = 0x4
_MS_BIND = 0x1000
_MNT_DETACH = 2
# linux/sched.h
_CLONE_FS = 0x200
_CLONE_NEWNS = 0x20000

libc = ctypes.CDLL(None, use_errno=True)
libc.syscall.restype = ctypes.c_long


def clone(source: Path, *, recursive: bool) -> int:
    """Returns a descriptor for a detached copy of the mount at `source`, with submounts if `recursive`.

    The caller must close it, which discards the copy unless it was attached. Raises OSError.
    """
    flags = _OPEN_TREE_CLONE | _OPEN_TREE_CLOEXEC | (AT_RECURSIVE if recursive else 0)
    result = libc.syscall(
        ctypes.c_long(_SYS_OPEN_TREE), ctypes.c_int(AT_FDCWD), os.fsencode(source), ctypes.c_uint(flags)
    )
    return check_result(result, source)


def attach(tree: int, target: Path) -> None:
    """Mounts a tree from `clone` on the existing `target`. Raises OSError."""
    check_result(
        libc.syscall(
            ctypes.c_long(_SYS_MOVE_MOUNT),
            ctypes.c_int(tree),
            b"",
            ctypes.c_int(AT_FDCWD),
            os.fsencode(target),
            ctypes.c_uint(_MOVE_MOUNT_F_EMPTY_PATH),
        ),
        target,
    )


def enter_mount_namespace(descriptor: int) -> None:
    """Moves the calling thread into the namespace. The thread must not be reused. Raises OSError."""
    check_result(libc.unshare(ctypes.c_int(_CLONE_FS)), Path("/"))
    check_result(libc.setns(ctypes.c_int(descriptor), ctypes.c_int(_CLONE_NEWNS)), Path("/proc/PID/ns/mnt"))


def bind(source: Path, target: Path) -> None:
    """Bind-mounts `source` on `target`. Raises OSError."""
    check_result(libc.mount(os.fsencode(source), os.fsencode(target), None, ctypes.c_ulong(_MS_BIND), None), target)


def unmount(target: Path) -> None:
    """Detaches a mount, leaving copies elsewhere intact. Raises OSError."""
    check_result(libc.umount2(os.fsencode(target), ctypes.c_int(_MNT_DETACH)), target)


def check_result(result: int, path: Path) -> int:
    """Returns a system call's result, or raises OSError from errno."""
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number), str(path))
    return int(result)
