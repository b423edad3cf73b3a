"""The daemon makes files for root alone, except those that it makes for the users of containers."""

from __future__ import annotations

import contextlib
import ctypes
import os
from collections.abc import Iterator

PRIVATE = 0o077
_USUAL = 0o022
_CLONE_FS = 0x200
_libc = ctypes.CDLL(None, use_errno=True)


@contextlib.contextmanager
def usual_umask() -> Iterator[None]:
    """For blocking code. Other threads keep their umask, since this one stops sharing it (unshare(2)). Unlike a chmod
    afterwards, it follows no link that a task has put there, and respects default ACLs. Raises OSError."""
    if _libc.unshare(_CLONE_FS):
        raise OSError(ctypes.get_errno(), "the thread cannot have a umask of its own")
    before = os.umask(_USUAL)
    try:
        yield
    finally:
        os.umask(before)
