"""Runs `./run bench --all`, which prints the performance goals in one table, and writes all figures to the manual.

A goal is a result row that has a target (`Row.bar`). A "peer" is a system that Fairway is compared with.
"""

from __future__ import annotations

import sys
import time
import traceback
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from bench import balance, busy, cli, deploy, dns, fetch, host_loss, idle, page, rollout, start
from bench.ingress import measure as ingress
from bench.raft import measure as raft
from bench.scale import measure as scale
from bench.table import Report, Row


@dataclass(frozen=True)
class Part:
    """Describes one benchmark, with arguments that limit it to the measurements that the manual shows."""

    name: str
    measure: Callable[[], Report]
    peer_names: tuple[str, ...] = ()  # only comparisons with these peers count as goals; empty means all


INGRESS_PEERS = ("envoy", "traefik", "caddy", "haproxy", "nginx")
SCALE_ROWS = ("restart", "deploy", "join", "loss", "leader", "idle", "memory")
PARTS = (
    Part("deploy", partial(deploy.measure, ["fairway", "runc", "swarm", "nomad"], [1, deploy.BAR_AT])),
    Part("rollout", partial(rollout.measure, ["fairway", "swarm", "nomad"])),
    Part("start", partial(start.measure, ["fairway", "runc"], [start.BAR_AT]), (start.RUNC,)),
    Part("cli", partial(cli.measure, ["fairway", "swarm", "nomad"])),
    Part("idle", partial(idle.measure, ["fairway"])),
    Part("busy", partial(busy.measure, ["fairway", "swarm", "nomad"])),
    Part("host-loss", partial(host_loss.measure, ())),
    Part("ingress", partial(ingress.measure, INGRESS_PEERS)),
    Part("balance", partial(balance.measure, ["fairway"], ["latency"], 0.6), ("direct",)),
    Part("dns", partial(dns.measure, ["fairway", "dnsmasq"], 2)),
    Part("raft", partial(raft.measure, ["fairway", "etcd"], brief=True)),
    Part("fetch", partial(fetch.measure, ["fairway", "containerd"])),
    Part("scale", partial(scale.measure, (), scale.SIZES[-1:], SCALE_ROWS)),
)


def measure(parts: Sequence[Part] = PARTS, page_path: Path | None = None) -> Report:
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
    if page_path is not None and any(row.met is None for row in report.rows):
        report.notes.append(f"{page_path} is unchanged, since a goal was not measured.")
    elif page_path is not None:
        page.write(part_reports, page_path)
        report.notes.append(f"Wrote {page_path}.")
    report.notes.append("`./run bench NAME` has more rows and peers. docs/development/performance.md explains misses.")
    return report


def _with_goals_only(part: Part, report: Report) -> Report:
    """Removes the targets of the comparisons that are no goals of the project."""
    rows = [
        row if not part.peer_names or row.peer_name in part.peer_names else replace(row, bar="", met=None)
        for row in report.rows
    ]
    return replace(report, rows=rows)
