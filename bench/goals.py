"""Runs `./run bench --all`, which prints the performance goals in one table, and writes all figures to the manual.

A goal is a result row that has a target (`Row.bar`). A "peer" is a system that Fairway is compared with.
"""

from __future__ import annotations

import pickle
import sys
import time
import traceback
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from bench import (
    backup,
    balance,
    busy,
    cli,
    database,
    deploy,
    dns,
    fetch,
    host_loss,
    idle,
    overload,
    page,
    regions,
    rollout,
    start,
    tenants,
)
from bench.ingress import measure as ingress
from bench.observe import measure as observe
from bench.programs import ROOT
from bench.raft import measure as raft
from bench.resilience import measure as resilience
from bench.scale import measure as scale
from bench.size import sized
from bench.table import Report, Row
from bench.volume import measure as volume

RESULTS_FOLDER = ROOT / ".cache" / sized("bench", "bench-short")


@dataclass(frozen=True)
class Part:
    """Describes one benchmark, with arguments that limit it to the measurements that the manual shows."""

    name: str
    measure: Callable[[], Report]
    peer_names: tuple[str, ...] = ()  # only comparisons with these peers count as goals; empty means all


INGRESS_PEERS = ("envoy", "traefik", "caddy", "haproxy", "nginx")
PARTS = (
    Part("deploy", partial(deploy.measure, ["fairway", "runc", "swarm", "nomad"], [1, deploy.BAR_AT])),
    Part("rollout", partial(rollout.measure, ["fairway", "swarm", "nomad"])),
    Part("start", partial(start.measure, ["fairway", "runc"], [start.BAR_AT]), (start.RUNC,)),
    Part("cli", partial(cli.measure, ["fairway", "swarm", "nomad"])),
    Part("idle", partial(idle.measure, ["fairway"])),
    Part("busy", partial(busy.measure, ["fairway", "swarm", "nomad"])),
    Part("host-loss", partial(host_loss.measure, ())),
    Part("ingress", partial(ingress.measure, INGRESS_PEERS)),
    Part("resilience", partial(resilience.measure, INGRESS_PEERS)),
    Part("regions", partial(regions.measure, ())),
    Part("balance", partial(balance.measure, ["fairway"], ["latency"], 0.6), ("direct",)),
    Part("dns", partial(dns.measure, ["fairway", "dnsmasq"], 2)),
    Part("raft", partial(raft.measure, ["fairway", "etcd"], brief=True)),
    Part("fetch", partial(fetch.measure, ["fairway", "containerd"])),
    Part("volume", partial(volume.measure, ())),
    Part("backup", partial(backup.measure, ())),
    Part("database", partial(database.measure, ())),
    Part("observe", partial(observe.measure, ())),
    Part("tenants", partial(tenants.measure, ())),
    Part("overload", partial(overload.measure, ())),
    Part("scale", scale.measure),
)


def resumable(parts: Sequence[Part], folder: Path, resume: bool) -> list[Part]:
    """Makes the parts save their complete reports in the folder. With `resume`, a saved report replaces a new run."""
    folder.mkdir(parents=True, exist_ok=True)
    if not resume:
        for path in folder.iterdir():
            path.unlink()
    return [replace(part, measure=partial(_saved_or_measured, part, folder / part.name)) for part in parts]


def _saved_or_measured(part: Part, path: Path) -> Report:
    if path.exists():
        saved: Report = pickle.loads(path.read_bytes())
        return saved
    report = part.measure()
    if _is_complete(_with_goals_only(part, report).rows):
        path.write_bytes(pickle.dumps(report))
    return report


def measure(parts: Sequence[Part], page_path: Path | None = None) -> Report:
    """Runs all parts, and returns their goals. A part that fails counts as not measured, and the others continue.

    Writes all figures to `page_path`, but only if every goal was measured, so that a broken run replaces none.
    """
    report = Report("all", "Goals, and what was measured")
    part_reports = []
    for part in parts:
        started_s = time.monotonic()
        try:
            part_report = _with_goals_only(part, part.measure())
            part_reports.append(part_report)
            rows = [row for row in part_report.rows if row.bar]
            if not all(row.met for row in rows):  # the notes may say why
                report.notes += [f"{part.name}: {note}" for note in part_report.notes]
        except Exception as error:
            traceback.print_exc()
            report.notes.append(f"{part.name} failed: {error}")
            rows = []
        rows = rows or [Row("no result", "", [], "", [], "", None, "all of its bars")]
        report.rows += [replace(row, what=f"{part.name}: {row.what}") for row in rows]
        print(f"{part.name} took {time.monotonic() - started_s:.0f} s", file=sys.stderr, flush=True)
    if page_path is not None and not _is_complete(report.rows):
        report.notes.append(f"{page_path} is unchanged, since a goal was not measured. `--resume` repeats those parts.")
    elif page_path is not None:
        page.write(part_reports, page_path)
        report.notes.append(f"Wrote {page_path}.")
    report.notes.append("`./run bench NAME` has more rows and peers. docs/development/performance.md explains misses.")
    return report


def _is_complete(rows: Sequence[Row]) -> bool:
    verdicts = [row.met for row in rows if row.bar]
    return bool(verdicts) and None not in verdicts


def _with_goals_only(part: Part, report: Report) -> Report:
    """Removes the targets of the comparisons that are no goals of the project."""
    rows = [
        row if not part.peer_names or row.peer_name in part.peer_names else replace(row, bar="", met=None)
        for row in report.rows
    ]
    return replace(report, name=part.name, rows=rows)
