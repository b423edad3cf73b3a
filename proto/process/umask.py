"""Sets umasks. The daemon's files are private to root, except those that it creates for containers' users."""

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
    """Applies the usual umask to blocking code in this thread. Raises OSError.

    Other threads keep their umask, because this thread unshares its own (unshare(2)). Unlike a later chmod, a umask
    follows no symbolic link that a container has planted, and respects default ACLs.
    """
    if _libc.unshare(_CLONE_FS):
        raise OSError(ctypes.get_errno(), "the thread cannot have a umask of its own")
    previous_umask = os.umask(_USUAL)
    try:
        yield
    finally:
        os.umask(previous_umask)
