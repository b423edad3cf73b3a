"""Reads the clocks of the machine that a trio task runs on. Each host of a simulated cluster has its own."""

from __future__ import annotations

import time
from contextvars import ContextVar


class Clock:
    """Reads the kernel's clocks."""

    def unix_ns(self) -> int:
        return time.time_ns()

    def monotonic_s(self) -> float:
        return time.monotonic()

    def boot_s(self) -> float:
        return time.clock_gettime(time.CLOCK_BOOTTIME)

    def thread_cpu_s(self) -> float:
        return time.thread_time()


_KERNEL = Clock()
_current = ContextVar("clock", default=_KERNEL)


def use(clock: Clock) -> None:
    """Sets the clock for this task, and for the tasks and thread calls that it starts from now on."""
    _current.set(clock)


def unix_ms() -> int:
    """Returns the wall-clock time, which may jump."""
    return _current.get().unix_ns() // 1_000_000


def unix_s() -> float:
    return _current.get().unix_ns() / 1e9


def monotonic_s() -> float:
    """Returns a time that never jumps, and is comparable between threads."""
    return _current.get().monotonic_s()


def boot_s() -> float:
    """Returns the time since boot, which leases use. It never jumps, and advances while the host is suspended."""
    return _current.get().boot_s()


def thread_cpu_s() -> float:
    """Returns the CPU time that the calling thread has used."""
    return _current.get().thread_cpu_s()
