"""Writes the manual's page of measurements from the reports of one run of `./run bench --all`."""

from __future__ import annotations

import importlib.metadata
import os
import platform
import re
import statistics
from collections.abc import Sequence
from pathlib import Path

from bench.programs import ROOT
from bench.scale.measure import ScaleReport
from bench.scale.picture import picture
from bench.table import Report, Row

PATH = ROOT / "docs" / "reference" / "measurements.md"
_HEADER = """# Measurements

<!-- made by ./run bench --all -->

All figures on this page are from one run of `sudo ./run bench --all`, with Fairway {version} on {machine}.
A figure is the median of its turns, followed by their range. [Performance](performance.md) has the method.
"""
_PICTURE = "../images/scale.svg"  # relative to the page
_PICTURE_SECTION = f"""## Growth with the number of hosts

![The leader's CPU and memory by the number of hosts, beside the targets]({_PICTURE})
"""
_COLUMNS = ("Work", "Unit", "Fairway", "Compared with", "Ratio", "Goal")


def write(reports: Sequence[Report], path: Path) -> None:
    header = _HEADER.format(version=importlib.metadata.version("fairway"), machine=_machine())
    sections = [header, *map(_section, reports)]
    by_size = dict(item for report in reports if isinstance(report, ScaleReport) for item in report.figures.items())
    if by_size:
        (path.parent / _PICTURE).write_text(picture(by_size) + "\n")
        sections.append(_PICTURE_SECTION)
    path.write_text("\n".join(sections))


def _machine() -> str:
    model = re.search(r"^model name\s*: (.+)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    memory_gib = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") / 2**30
    system = platform.freedesktop_os_release()["PRETTY_NAME"]
    cores = f"{len(os.sched_getaffinity(0))} cores ({model[1] if model else platform.machine()})"
    return f"{cores}, {memory_gib:.0f} GiB of memory and {system}"


def _section(report: Report) -> str:
    table = [_COLUMNS, ["---"] * len(_COLUMNS), *map(_cells, _shown_rows(report.rows))]
    lines = [f"## {report.name}", "", _escaped(report.title).rstrip(".") + ".", ""]
    lines += ["| " + " | ".join(map(_escaped, cells)) + " |" for cells in table]
    if report.notes:
        lines += ["", *(f"- {_escaped(note)}" for note in report.notes)]
    return "\n".join(lines) + "\n"


def _shown_rows(rows: Sequence[Row]) -> list[Row]:
    """Leaves out the rows without a figure, and those that only repeat one because their peer did not run."""
    compared = {(row.what, row.unit) for row in rows if row.peer}
    return [row for row in rows if row.bar or (row.fairway and (row.peer or (row.what, row.unit) not in compared))]


def _cells(row: Row) -> list[str]:
    peer = f"{row.peer_name}: {_figure(row.peer)}" if row.peer else ""
    ratio = "" if row.ratio is None else ": ".join(filter(None, [row.ratio_name, _number(row.ratio)]))
    verdict = {True: "met", False: "**missed**", None: "**not measured**"}[row.met]
    return [row.what, row.unit, _figure(row.fairway), peer, ratio, f"{row.bar}: {verdict}" if row.bar else ""]


def _figure(values: Sequence[float]) -> str:
    if not values:
        return ""
    low, high = _number(min(values)), _number(max(values))
    return _number(statistics.median(values)) + (f" ({low} to {high})" if low != high else "")


def _number(value: float) -> str:
    """Rounds to three significant digits, without an exponent."""
    rounded = float(f"{value:.3g}")
    return f"{rounded:,.0f}" if abs(rounded) >= 100 else f"{rounded:.4f}".rstrip("0").rstrip(".")


def _escaped(text: str) -> str:
    return " ".join(text.split()).replace("|", r"\|").replace("<", "&lt;")
