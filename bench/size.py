"""With FAIRWAY_BENCH_SHORT=1 each benchmark runs at a tiny size, which only shows that it works."""

from __future__ import annotations

import os
from typing import TypeVar

T = TypeVar("T")

VARIABLE = "FAIRWAY_BENCH_SHORT"


def sized(full: T, tiny: T) -> T:
    return tiny if os.environ.get(VARIABLE) else full
