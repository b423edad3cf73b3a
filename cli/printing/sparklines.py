"""Draws a series of numbers as a one-line chart. Pure."""

from __future__ import annotations

import math
from collections.abc import Sequence
from itertools import pairwise

BLOCKS = "▁▂▃▄▅▆▇█"
ASCII = "_.-=+*#@"


def levels_for(*encodings: str | None) -> str:
    """Returns block characters if all these encodings support them, and ASCII otherwise."""
    try:
        for encoding in encodings:
            BLOCKS.encode(encoding or "ascii")
    except (UnicodeError, LookupError):
        return ASCII
    return BLOCKS


def sparkline(values: Sequence[float], columns: int, levels: str = BLOCKS) -> str:
    """Draws each column as the mean of its values, scaled from zero to the highest. A gap (NaN) becomes a space."""
    count = len(values)
    starts = [column * count // columns for column in range(columns + 1)]
    means = [mean(values[start : max(end, start + 1)]) for start, end in pairwise(starts)]
    top = max((value for value in means if value is not None), default=0.0) or 1.0
    return "".join(" " if value is None else levels[round(value / top * (len(levels) - 1))] for value in means)


def mean(values: Sequence[float]) -> float | None:
    """Returns the mean of the values that are not NaN, or None if there are none."""
    measured_values = [value for value in values if not math.isnan(value)]
    return sum(measured_values) / len(measured_values) if measured_values else None
