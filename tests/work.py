"""Measures work by the lines of Python that run, which is the same on any machine, however busy."""

from __future__ import annotations

import contextlib
import sys
from collections.abc import Iterator
from dataclasses import dataclass


@dataclass
class Work:
    lines: int = 0


@contextlib.contextmanager
def counted() -> Iterator[Work]:
    """Counts in the functions that the block calls on this thread."""
    work, before = Work(), sys.gettrace()

    def trace(_frame: object, event: str, _argument: object) -> object:
        work.lines += event == "line"
        return trace

    sys.settrace(trace)
    try:
        yield work
    finally:
        sys.settrace(before)
