"""A series as one line of characters. Pure."""

from __future__ import annotations

import math
from collections.abc import Sequence
from itertools import pairwise

BLOCKS, ASCII = "▁▂▃▄▅▆▇█", "_.-=+*#@"


def levels_for(*encodings: str | None) -> str:
    """Blocks, if all these encodings have them."""
    try:
        for encoding in encodings:
            BLOCKS.encode(encoding or "ascii")
    except (UnicodeError, LookupError):
        return ASCII
    return BLOCKS


def sparkline(values: Sequence[float], columns: int, levels: str = BLOCKS) -> str:
    """From zero to the highest column, each the mean of its values. A gap (NaN) is a space."""
    count = len(values)
    starts = [column * count // columns for column in range(columns + 1)]
    means = [mean(values[start : max(end, start + 1)]) for start, end in pairwise(starts)]
    top = max((each for each in means if each is not None), default=0.0) or 1.0
    return "".join(" " if each is None else levels[round(each / top * (len(levels) - 1))] for each in means)


def mean(values: Sequence[float]) -> float | None:
    """Of those that were measured."""
    measured = [each for each in values if not math.isnan(each)]
    return sum(measured) / len(measured) if measured else None
