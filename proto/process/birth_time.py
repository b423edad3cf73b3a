"""Reads a file's creation time, which Python's `os.stat` does not report on Linux."""

from __future__ import annotations

import ctypes
import os
import struct
import sys
from pathlib import Path

# statx(2)
_AT_FDCWD = -100
_AT_SYMLINK_NOFOLLOW = 0x100
_STATX_BTIME = 0x800
_STATX = struct.Struct("=I76xqI164x")  # stx_mask, and the seconds and nanoseconds of stx_btime
_libc = ctypes.CDLL(None, use_errno=True)


def birth_time_ns(path: Path) -> int | None:
    """Returns a file's creation time, or None if its file system does not record one.

    The time is in nanoseconds since the Unix epoch. Does not follow a symlink. Raises OSError.
    """
    if sys.platform == "darwin":
        return int(path.lstat().st_birthtime * 10**9)
    if not hasattr(_libc, "statx"):
        return None
    result = ctypes.create_string_buffer(_STATX.size)
    if _libc.statx(_AT_FDCWD, os.fsencode(path), _AT_SYMLINK_NOFOLLOW, _STATX_BTIME, result):
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code), str(path))
    mask, seconds, nanoseconds = _STATX.unpack(result.raw)
    return int(seconds * 10**9 + nanoseconds) if mask & _STATX_BTIME else None
