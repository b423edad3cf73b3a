"""Formats a benchmark's results as a table or as JSON, and reports whether they met their targets ("bars").

A "peer" is a system that Fairway is compared with, and a "side" is either of the two.
"""

from __future__ import annotations

import dataclasses
import json
import platform
import statistics
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path


@dataclass(frozen=True)
class Row:
    """Holds the runs of one quantity for Fairway and for a peer. The table shows their medians."""

    what: str  # the row's label, such as "10 tasks running"
    unit: str  # such as "s", "tasks/s" or "MB"
    fairway: list[float]
    peer_name: str
    peer: list[float]
    ratio_name: str  # such as "Swarm's time / Fairway's"
    ratio: float | None
    bar: str = ""  # the target, as text; empty if the row is only informative
    met: bool | None = None  # None: there is no bar, or one side was not measured


@dataclass
class Report:
    """Holds a benchmark's result."""

    name: str
    title: str
    rows: list[Row] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)

    def bars_met(self) -> bool:
        """Returns whether all bars were met. One that could not be measured counts as missed."""
        return all(row.met is True for row in self.rows if row.bar)

    def to_json(self) -> str:
        value = {
            "benchmark": self.name,
            "unix_seconds": int(time.time()),
            "kernel": platform.release(),
            "cpu_count": len(list(Path("/sys/devices/system/cpu").glob("cpu[0-9]*"))),
            "rows": [dataclasses.asdict(row) for row in self.rows],
            "notes": self.notes,
            "bars_met": self.bars_met(),
        }
        return json.dumps(value, indent=2) + "\n"

    def text(self) -> str:
        """Formats the report as a table."""
        heading = ["", "unit", "fairway", "", "peer", "ratio", "bar", ""]
        lines = [heading]
        for row in self.rows:
            ratio = "-" if row.ratio is None else f"{row.ratio:.2f}"
            verdict = {True: "met", False: "MISSED", None: "not measured" if row.bar else ""}[row.met]
            peer = f"{row.peer_name} {shown(row.peer)}"
            ratio_cell = f"{row.ratio_name}: {ratio}" if row.ratio_name else ratio
            lines.append([row.what, row.unit, shown(row.fairway), "|", peer, ratio_cell, row.bar, verdict])
        return "\n".join([self.title, "", *aligned(lines), "", *self.notes])


def aligned(lines: Sequence[Sequence[str]]) -> list[str]:
    """Aligns the cells of the lines in columns."""
    widths = [max(map(len, column)) for column in zip(*lines, strict=True)]
    return ["  ".join(cell.ljust(width) for cell, width in zip(line, widths, strict=True)).rstrip() for line in lines]


def shown(values: Sequence[float]) -> str:
    """Formats the median, with the range if there are several values."""
    if not values:
        return "-"
    median = statistics.median(values)
    spread = f" ({min(values):.2f}..{max(values):.2f})" if len(values) > 1 else ""
    return f"{median:.2f}{spread}"


def quotient(numerators: Sequence[float], denominators: Sequence[float]) -> float | None:
    """Returns the ratio of the medians, or None if a side was not measured."""
    if not numerators or not denominators or statistics.median(denominators) == 0:
        return None
    return statistics.median(numerators) / statistics.median(denominators)
