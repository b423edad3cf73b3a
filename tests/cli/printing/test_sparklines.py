"""Series as characters."""

from __future__ import annotations

from math import nan

import pytest

from cli.printing.sparklines import levels_for, sparkline


@pytest.mark.parametrize(
    ("values", "columns", "encoding", "expected"),
    [
        ([0, 7, nan, 3], 4, "utf-8", "▁█ ▄"),
        ([0, 7, nan, 3], 4, "latin-1", "_@ ="),
        ([0, 0], 4, None, "____"),
        ([nan, nan, 7, nan, 0, 2], 3, "utf-8", " █▂"),
    ],
)
def test_sparkline(values: list[float], columns: int, encoding: str | None, expected: str) -> None:
    assert sparkline(values, columns, levels_for(encoding)) == expected
