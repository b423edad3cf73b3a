"""Hides the differences between Linux, macOS and Windows. For terminals, see terminal.py."""

from __future__ import annotations

import os
import signal
import socket
import sys

HAS_MODES = sys.platform != "win32"  # file permission bits; Windows reports every file as world-readable


def user_id() -> int:
    """Returns the effective user ID, or 0 on Windows, where every file has owner 0."""
    return 0 if sys.platform == "win32" else os.geteuid()


def open_flags(*names: str) -> int:
    """Combines the named `os.open` flags, skipping those that this system lacks."""
    return sum(getattr(os, name, 0) for name in names)


def signals(*names: str) -> list[signal.Signals]:
    """Returns the named signals, skipping those that this system lacks."""
    return [signal.Signals[name] for name in names if name in signal.Signals.__members__]


def file_mode(mode: int) -> int:
    """Returns the permissions that a local file gets in a container.

    Windows has no permission bits, so it uses 755, as Docker does, to keep scripts executable.
    """
    return mode & 0o7777 if HAS_MODES else 0o755


def try_lock(descriptor: int) -> bool:
    """Locks a file until it is closed. Returns False if another process holds the lock."""
    try:
        if sys.platform == "win32":
            import msvcrt

            msvcrt.locking(descriptor, msvcrt.LK_NBLCK, 1)
        else:
            import fcntl

            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except (BlockingIOError, PermissionError):
        return False
    return True


def unix_socket() -> socket.socket:
    """Creates a Unix socket. Raises OSError on Windows."""
    if sys.platform == "win32":
        raise OSError("Windows cannot use a Unix socket; choose a context ('fairway context ls')")
    return socket.socket(socket.AF_UNIX)
