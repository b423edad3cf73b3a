"""Settings of the interpreter for a process that holds a member."""

from __future__ import annotations

import gc
import sys

SWITCH_SECONDS = 0.0005  # the raft thread waits no longer for a main thread that computes
YOUNG_OBJECTS_MAX = 10_000  # between two collections; with Python's 700 every write under way is looked at and kept


def tune() -> None:
    sys.setswitchinterval(SWITCH_SECONDS)
    gc.set_threshold(YOUNG_OBJECTS_MAX)
