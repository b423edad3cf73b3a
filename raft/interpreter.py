"""Tunes the interpreter for a process that runs a member."""

from __future__ import annotations

import gc
import sys

SWITCH_SECONDS = 0.0005  # the longest that the Raft thread waits for a busy main thread
YOUNG_OBJECTS_MAX = 10_000  # between collections; Python's 700 would scan and promote every write in flight


def tune() -> None:
    sys.setswitchinterval(SWITCH_SECONDS)
    gc.set_threshold(YOUNG_OBJECTS_MAX)
