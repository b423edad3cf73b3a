"""Runs all volume measurements, each on a new lab.

A "lab" is a test cluster on this machine.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence

from bench.table import Report, shown
from bench.volume import starts, throughput


def measure(_sides: Sequence[str]) -> Report:
    """Runs the benchmark. Needs about 8 GB on the lab's disk."""
    report = Report("volume", "Volumes: medians and ranges")
    for measure_rows in (
        starts.by_driver,
        starts.by_files,
        starts.by_volumes,
        throughput.by_workload,
        throughput.with_a_copy,
    ):
        for row in measure_rows():
            print(f"{row.what}: {shown(row.fairway)} {row.unit}", file=sys.stderr, flush=True)
            report.rows.append(row)
    report.notes.append(
        "The method is in docs/development/volumes.md. `shared` and `csi` are not measured: their speed is that of "
        "their server."
    )
    return report
