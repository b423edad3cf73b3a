"""Gives memory that is free back to the kernel; by itself glibc does so only at the end of a heap."""

from __future__ import annotations

import ctypes

import trio

FIRST_S = 3.0  # after the start, whose imports and first plans leave most behind
EVERY_S = 60.0
HEAPS_MAX = 2
_M_ARENA_MAX = -8  # malloc.h


def share_heaps() -> None:
    """Before threads start. By itself glibc gives each its own heap, where what it frees is of no use to others."""
    if (configure := getattr(ctypes.CDLL(None), "mallopt", None)) is not None:
        configure(_M_ARENA_MAX, HEAPS_MAX)


async def give_back() -> None:
    """Until cancelled; returns at once with a C library that has no malloc_trim(3)."""
    trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    if trim is None:
        return
    await trio.sleep(FIRST_S)
    while True:
        await trio.to_thread.run_sync(trim, ctypes.c_size_t(0))
        await trio.sleep(EVERY_S)
