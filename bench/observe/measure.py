"""Runs `./run bench observe [PART]`, which reports all parts in one table."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from bench.observe import collection, first_page, log_search
from bench.table import Report

PARTS: dict[str, Callable[[], Report]] = {
    "page": first_page.measure,
    "logs": log_search.measure,
    "collection": collection.measure,
}


def measure(_sides: Sequence[str]) -> Report:
    report = Report("observe", "Monitoring")
    for measure_part in PARTS.values():
        part = measure_part()
        report.rows += part.rows
        report.notes += [f"{part.title}.", *part.notes]
    return report
