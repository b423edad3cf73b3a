"""Shrinks each benchmark to a smoke test if FAIRWAY_BENCH_SHORT=1."""

from __future__ import annotations

import os
from typing import TypeVar

T = TypeVar("T")

VARIABLE = "FAIRWAY_BENCH_SHORT"


def sized(full: T, tiny: T) -> T:
    """Returns `full`, or `tiny` in a smoke test."""
    return tiny if os.environ.get(VARIABLE) else full
