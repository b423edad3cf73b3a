"""Caps the CPU time and the memory of a block. Unlike elapsed time, neither depends on how busy the machine is.

Use it where work.py cannot count, as within a regular expression, and leave a wide margin.
"""

from __future__ import annotations

import contextlib
import gc
import resource
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

CPU_S_MAX = 5.0
MEMORY_BYTES_MAX = 512 << 20


@contextlib.contextmanager
def capped(what: str, cpu_s_max: float = CPU_S_MAX) -> Iterator[None]:
    """Fails the test at either cap. Python may finish a search for a pattern before it interrupts the block."""

    def interrupt(*_: object) -> None:
        pytest.fail(f"{what} takes more than {cpu_s_max:g} s of CPU time")

    limits, collects = resource.getrlimit(resource.RLIMIT_AS), gc.isenabled()
    used_bytes = int(Path("/proc/self/statm").read_text().split()[0]) * resource.getpagesize()
    resource.setrlimit(resource.RLIMIT_AS, (used_bytes + MEMORY_BYTES_MAX, limits[1]))
    gc.disable()  # a collection would charge the block for the objects of earlier tests
    handler = signal.signal(signal.SIGVTALRM, interrupt)
    signal.setitimer(signal.ITIMER_VIRTUAL, cpu_s_max)
    try:
        yield
    except MemoryError:
        pytest.fail(f"{what} takes more than {MEMORY_BYTES_MAX >> 20} MiB")
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        signal.signal(signal.SIGVTALRM, handler)
        resource.setrlimit(resource.RLIMIT_AS, limits)
        if collects:
            gc.enable()
