"""Returns freed memory to the kernel, which glibc itself does only at the end of a heap."""

from __future__ import annotations

import ctypes

import trio

FIRST_S = 3.0  # the first trim comes soon after startup, which leaves the most freed memory
EVERY_S = 60.0
ARENAS_MAX = 2
_M_ARENA_MAX = -8  # malloc.h


def limit_arenas() -> None:
    """Limits malloc arenas, so that threads reuse each other's freed memory. Call it before threads start."""
    if (configure := getattr(ctypes.CDLL(None), "mallopt", None)) is not None:
        configure(_M_ARENA_MAX, ARENAS_MAX)


async def trim_periodically() -> None:
    """Trims the heap periodically until cancelled. Returns at once if the C library has no malloc_trim(3)."""
    trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    if trim is None:
        return
    await trio.sleep(FIRST_S)
    while True:
        await trio.to_thread.run_sync(trim, ctypes.c_size_t(0))
        await trio.sleep(EVERY_S)
