"""What differs between Linux, macOS and Windows for the command line. Terminals are in terminal.py."""

from __future__ import annotations

import os
import signal
import socket
import sys

HAS_MODES = sys.platform != "win32"  # of files; Windows reports that everybody may read each


def user_id() -> int:
    """The effective one. On Windows, all files have the owner 0."""
    return 0 if sys.platform == "win32" else os.geteuid()


def open_flags(*names: str) -> int:
    """Those of the flags for `os.open` that this system has."""
    return sum(getattr(os, name, 0) for name in names)


def signals(*names: str) -> list[signal.Signals]:
    """Those of the signals that this system has."""
    return [signal.Signals[name] for name in names if name in signal.Signals.__members__]


def file_mode(mode: int) -> int:
    """The permissions of a local file in a container. Windows has none, and scripts must run: as Docker, use 755."""
    return mode & 0o7777 if HAS_MODES else 0o755


def try_lock(descriptor: int) -> bool:
    """Locks a file until it is closed. False if another process has the lock."""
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
    """Raises OSError."""
    if sys.platform == "win32":
        raise OSError("Windows cannot use a Unix socket; choose a context ('fairway context ls')")
    return socket.socket(socket.AF_UNIX)
