"""Tunes the interpreter for a process that runs Raft."""

from __future__ import annotations

import gc
import sys

SWITCH_SECONDS = 0.0005  # the longest that the Raft thread waits for a busy main thread
# Allocations between garbage collections. With Python's default of 700, the objects of every write in flight would be
# scanned and promoted to an older generation.
YOUNG_OBJECTS_MAX = 10_000


def tune() -> None:
    sys.setswitchinterval(SWITCH_SECONDS)
    gc.set_threshold(YOUNG_OBJECTS_MAX)
