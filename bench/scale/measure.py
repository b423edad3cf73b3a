"""Runs `./run bench scale`, which checks the leader's CPU time against targets, by kind of change and cluster size.

A "row" is one kind of measurement, and a "size" is a number of hosts. The "starved" row takes nearly all CPU time away
from the leader for a while, and checks that no task is replaced because of that.
A "bar" is a result's target, and a "lab" is a test cluster on this machine.
"""

from __future__ import annotations

import dataclasses
import json
import sys
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from bench.programs import output_of
from bench.scale.cluster import running_cluster
from bench.scale.rows import SMALL_APP, Cost, Rows
from bench.scale.worker import TASKS_PER_HOST
from bench.size import sized  # sized(a, b) is a in a real run, and b in a smoke test
from bench.table import Report, Row, aligned
from lab.layout import LabError

SIZES = sized((50, 250, 1_000), (10,))
HOSTS_MAX = 15_000  # the most that fit into the lab's address pool
BASE_SIZE = 50
STARVED_SIZE = 1_000
TARGET_SIZES = (1_000, 5_000)
GROWTH_MAX = 2.0  # how many times more a change may cost with many hosts or services than with few
SERVICE_HOSTS, FEW_SERVICES, MANY_SERVICES = sized((10, 10, 1_000), (2, 5, 10))
WORKER_HOSTS = sized(5_000, 50)
WORKER_CHANGE_MS_MAX = 10.0


@dataclass(frozen=True)
class Quantity:
    label: str
    unit: str
    targets: tuple[float, ...] = ()  # at TARGET_SIZES


QUANTITIES = {
    "restart": Quantity("one task restarts", "s"),
    "published": Quantity("a restart, port published", "s"),
    "deploy": Quantity("deploy of 100 tasks", "s", (0.5, 1)),
    "join": Quantity("a host joins", "s", (0.2, 0.5)),
    "loss": Quantity("a tenth of the hosts is lost", "s", (8, 30)),
    "leader": Quantity("change of leader", "s", (10, 45)),
    "idle": Quantity("idle, a second", "s", (0.05, 0.2)),
    "memory": Quantity("memory", "MB", (400, 1_500)),
}
ROWS = (*QUANTITIES, "starved", "services", "worker")
_ACTION_ORDER = ("restart", "published", "deploy", "join", "leader", "starved", "loss")


@dataclass
class ScaleReport(Report):
    figures: dict[int, dict[str, float]] = field(default_factory=dict)  # by hosts, then by key of QUANTITIES
    costs: dict[int, dict[str, Cost]] = field(default_factory=dict)
    worker: dict[str, float] = field(default_factory=dict)

    def check(self, what: str, unit: str, value: float | None, limit: float) -> None:
        """Adds a row with an upper limit. A `value` of None means that it could not be measured."""
        values = [] if value is None else [value]
        met = None if value is None else value <= limit
        self.rows.append(Row(what, unit, values, "", [], "", None, f"at most {limit:g}", met))

    def to_json(self) -> str:
        costs = {
            size: {name: dataclasses.asdict(cost) for name, cost in size_costs.items()}
            for size, size_costs in self.costs.items()
        }
        extra_fields = {"figures": self.figures, "costs": costs, "worker": self.worker}
        return json.dumps(json.loads(super().to_json()) | extra_fields, indent=2) + "\n"

    def text(self) -> str:
        heading = ["", *(f"{size:,} hosts" for size in self.figures), *(f"target, {size:,}" for size in TARGET_SIZES)]
        table = [heading]
        for name, quantity in QUANTITIES.items():
            cells = [shown(figures.get(name)) for figures in self.figures.values()]
            cells += [f"{target:g}" for target in quantity.targets] or ["-"] * len(TARGET_SIZES)
            table.append([f"{quantity.label}, {quantity.unit}", *cells])
        verdicts = {True: "met", False: "MISSED", None: "not measured"}
        bars = [[row.what, shown(*row.fairway), row.unit, row.bar, verdicts[row.met]] for row in self.rows]
        sections = [[self.title], aligned(table) if self.figures else [], aligned(bars), self.notes]
        return "\n\n".join("\n".join(section) for section in sections if section)


def shown(value: float | None = None) -> str:
    return "-" if value is None else f"{value:.0f}" if value >= 10 else f"{value:.2g}"


def measure(
    _sides: Sequence[str] = (), sizes: Sequence[int] = (), rows: Sequence[str] = (), profiles: Path | None = None
) -> Report:
    """Measures the given rows at the given cluster sizes, by default all rows at SIZES.

    Unless rows are named, the "starved" row is measured only with at least STARVED_SIZE hosts.
    """
    report = ScaleReport("scale", f"CPU of the leader of three voters, with {TASKS_PER_HOST} tasks on each host")
    selected_rows = set(rows or ROWS)
    if selected_rows - {"services", "worker"}:
        for size in sorted(sizes or SIZES):
            skipped_rows = {"starved"} if not rows and size < STARVED_SIZE else set()
            _measure_size(report, size, selected_rows - skipped_rows, profiles)
    if "services" in selected_rows:
        _measure_services(report, profiles)
    if "worker" in selected_rows:
        _measure_worker(report, max(sizes) if sizes and rows else WORKER_HOSTS)
    report.notes.append("The leader's CPU for a change is without what it takes while idle. Memory is a voter's peak.")
    if profiles:
        report.notes.append(f"Profiles are in {profiles}. The profiler makes all figures several times too high.")
    return report


def _measure_size(report: ScaleReport, size: int, selected_rows: set[str], profiles: Path | None) -> None:
    costs = report.costs.setdefault(size, {})
    figures = report.figures.setdefault(size, {})
    try:
        with running_cluster(bool(profiles)) as cluster:
            rows = Rows(cluster, profiles)
            costs["fill"], costs["idle"] = rows.fill(size), rows.idle()
            for name in _ACTION_ORDER:
                if name in selected_rows:
                    costs[name] = getattr(rows, name)()
                figures["memory"] = max(figures.get("memory", 0), rows.memory_mb())
    except LabError as error:
        report.notes.append(f"At {size:,} hosts: {error}")
        report.check(f"the run at {size:,} hosts", "", None, 0)
    figures |= {name: cost.leader_s for name, cost in costs.items() if name in QUANTITIES}
    _check_size(report, size, selected_rows)


def _check_size(report: ScaleReport, size: int, selected_rows: set[str]) -> None:
    """Adds the rows that compare one size's figures with the targets of the next size in TARGET_SIZES."""
    figures = report.figures[size]
    costs = report.costs[size]
    column = int(size > TARGET_SIZES[0])
    for name, quantity in QUANTITIES.items():
        if name in selected_rows and quantity.targets and size >= TARGET_SIZES[0]:
            report.check(
                f"{quantity.label}, {size:,} hosts", quantity.unit, figures.get(name), quantity.targets[column]
            )
    if size == TARGET_SIZES[0] and "restart" in figures and (base := report.figures.get(BASE_SIZE, {}).get("restart")):
        report.check(f"a restart, {size:,} hosts / {BASE_SIZE}", "", figures["restart"] / base, GROWTH_MAX)
    for name, label in (("leader", "a change of leader"), ("starved", "a starved leader")):
        if name in selected_rows:
            replaced_count = costs[name].tasks_started if name in costs else None
            report.check(f"replaced after {label}, {size:,} hosts", "tasks", replaced_count, 0)
    if "starved" in costs:
        report.notes.append(f"{size:,} hosts were back {costs['starved'].elapsed_s:.0f} s after the starvation ended.")


def _measure_services(report: ScaleReport, profiles: Path | None) -> None:
    """Compares the cost of changes with few and with many services. Each has one task, and an app has five."""
    costs = []
    with running_cluster(bool(profiles)) as cluster:
        rows = Rows(cluster, profiles)
        cluster.join(SERVICE_HOSTS)
        for count in (FEW_SERVICES, MANY_SERVICES):
            rows.add_apps([SMALL_APP] * ((count - cluster.tasks) // len(SMALL_APP)))
            rows.idle()
            costs.append((rows.restart().leader_s, rows.deploy(SMALL_APP).leader_s))
    for label, few_s, many_s in zip(("a restart", "one more app"), *costs, strict=True):
        report.check(
            f"{label}, {MANY_SERVICES:,} services / {FEW_SERVICES}", "", many_s / few_s if few_s else None, GROWTH_MAX
        )
        report.notes.append(
            f"{label.capitalize()}: {few_s:.3f} s with {FEW_SERVICES} services, {many_s:.3f} s with more."
        )


def _measure_worker(report: ScaleReport, hosts: int) -> None:
    command = ["unshare", "--net", sys.executable, "-m", "bench.scale.worker", str(hosts)]
    report.worker = json.loads(output_of(command, "the worker"))
    label = f"a worker that knows {hosts * TASKS_PER_HOST:,} tasks: an endpoint changes"
    report.check(label, "ms", report.worker["endpoint_ms"], WORKER_CHANGE_MS_MAX)
    report.notes.append("That worker: " + ", ".join(f"{name} {value:.3g}" for name, value in report.worker.items()))
