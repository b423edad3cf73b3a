"""Opens files with openat2(2), so that neither symlinks nor races can escape a container's root."""

from __future__ import annotations

import ctypes
import errno
import os

SYS_OPENAT2 = 437  # the same on every architecture
RESOLVE_NO_MAGICLINKS = 0x02  # linux/openat2.h: do not follow links such as /proc/PID/root
TRIES_MAX = 100
RESOLVE_IN_ROOT = 0x10  # links are followed as if the folder were /


class _OpenHow(ctypes.Structure):
    _fields_ = (("flags", ctypes.c_uint64), ("mode", ctypes.c_uint64), ("resolve", ctypes.c_uint64))


_syscall = ctypes.CDLL(None, use_errno=True).syscall
_syscall.restype = ctypes.c_long
_syscall.argtypes = (ctypes.c_long, ctypes.c_long, ctypes.c_char_p, ctypes.POINTER(_OpenHow), ctypes.c_size_t)


def open_in_root(root: int, path: str, flags: int, mode: int = 0) -> int:
    """Opens `path` within `root` and returns a close-on-exec descriptor. Raises OSError that names `path`."""
    how = _OpenHow(flags | os.O_CLOEXEC, mode, RESOLVE_IN_ROOT | RESOLVE_NO_MAGICLINKS)
    for tries_left in reversed(range(TRIES_MAX)):
        descriptor = _syscall(SYS_OPENAT2, root, os.fsencode(path or "/"), ctypes.byref(how), ctypes.sizeof(how))
        if descriptor >= 0:
            return int(descriptor)
        error_number = ctypes.get_errno()
        # EAGAIN means that a rename raced with resolving "..", so the kernel cannot rule out an escape.
        if error_number not in (errno.EINTR, errno.EAGAIN) or tries_left == 0:
            raise OSError(error_number, os.strerror(error_number), path)
    raise AssertionError("the last try returns or raises")


def open_folder_of_process(process_id: int, path: str) -> int:
    """Opens a folder as a container's process sees it. Raises OSError."""
    root = os.open(f"/proc/{process_id}/root", os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        return open_in_root(root, path, os.O_RDONLY | os.O_DIRECTORY)
    finally:
        os.close(root)
