"""Sets the owner of the files that a thread creates (setfsuid(2)), while keeping root's capabilities."""

from __future__ import annotations

import ctypes
import os
from collections.abc import Iterator
from contextlib import contextmanager

_VERSION_3 = 0x2008_0522  # linux/capability.h; two words of 32 capabilities each
_libc = ctypes.CDLL(None, use_errno=True)


class _Header(ctypes.Structure):
    _fields_ = (("version", ctypes.c_uint32), ("process_id", ctypes.c_int))


class _Data(ctypes.Structure):
    _fields_ = (("effective", ctypes.c_uint32), ("permitted", ctypes.c_uint32), ("inheritable", ctypes.c_uint32))


@contextmanager
def creating_as(user: int, group: int) -> Iterator[None]:
    """Makes this thread create files as the given user and group.

    On an ID-mapped mount only mapped IDs can create files, even with root's rights. Raises OSError.
    """
    if not user and not group:
        yield
        return
    _libc.setfsgid(ctypes.c_uint(group))
    _libc.setfsuid(ctypes.c_uint(user))  # also drops file capabilities; see capabilities(7)
    try:
        _enable_all_capabilities()
        yield
    finally:
        _libc.setfsuid(ctypes.c_uint(0))  # restores the file capabilities
        _libc.setfsgid(ctypes.c_uint(0))


def _enable_all_capabilities() -> None:
    """Makes all of the thread's permitted capabilities effective."""
    header = _Header(_VERSION_3, 0)
    data = (_Data * 2)()
    if _libc.capget(ctypes.byref(header), data) == 0:
        for capability_set in data:
            capability_set.effective = capability_set.permitted
        if _libc.capset(ctypes.byref(header), data) == 0:
            return
    number = ctypes.get_errno()
    raise OSError(number, f"capabilities of a thread: {os.strerror(number)}")
