"""Measures what collecting, recording and serving the usage of 50 tasks costs, against Debian's node exporter.

Two hosts run the same tasks at the same time. One runs a "bare" build, without the background loops that collect
metrics and record their history. The cost is the difference between the hosts.
A "side" is a system under test, a "bar" is a result's target, and a "lab" is a test cluster on this machine.
"""

from __future__ import annotations

import contextlib
import json
import shutil
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from bench.deploy import COMMAND
from bench.fairway_side import FairwaySide
from bench.idle import APP, TASK_COUNT, wait_running
from bench.process_cost import cpu_percent, programs_beside
from bench.programs import ROOT, wait
from bench.size import sized  # sized(a, b) is a in a real run, and b in a smoke test
from bench.table import Report, Row, quotient
from lab.debian_packages import unpack_packages
from lab.images import base_root
from lab.layout import LabError

HOST = "host-1"
SETTLE_SECONDS = 25.0  # time for the first scrapes
# How long to wait after the measurement for scraped values. Without scrapes, the figures are not valid.
SCRAPE_SECONDS_MAX = sized(0.0, 60.0)
RESTART_SECONDS_MAX = 60.0
WATCH_SECONDS = sized(60.0, 1.0)
CPU_PERCENT_MAX = 1.0
MEMORY_MB_MAX = 10.0
_PACKAGES = (
    "fairway",
    "proto",
    "spec",
    "raft",
    "net",
    "storage",
    "runtime",
    "daemon",
    "connection",
    "cli",
    "lab",
    "web",
)
# Appended to features.py of the baseline build, to turn off the metrics and history loops.
_DISABLE_COLLECTION = """
def _idle(feature):
    from dataclasses import replace
    return lambda parts: (replace(each, background_loops={}) for each in feature(parts))

FEATURES = [_idle(each) if each in (monitoring.metrics, monitoring.history) else each for each in FEATURES]
"""
_NODE_JOB = "  - {job_name: node, scrape_interval: 15s, static_configs: [{targets: ['127.0.0.1:9100']}]}\n"


def measure() -> Report:
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="fairway-bench-", dir=ROOT / ".cache")))
        sides = with_collection, baseline = [stack.enter_context(FairwaySide(base_root())) for _ in range(2)]
        for side in sides:
            side.create(APP, TASK_COUNT, COMMAND)
        for side, build in ((with_collection, ROOT), (baseline, _bare_build(folder / "build"))):
            wait_running(side)
            _restart(side, build)  # restarts both, so that their heaps are comparable
        pids = [side.lab.process_ids(HOST)["fairwayd"] for side in sides]
        query = stack.enter_context(_run_prometheus(with_collection, folder))
        time.sleep(SETTLE_SECONDS)
        pids += programs_beside(pids[0], "prometheus-node")
        cpu, bare_cpu, peer_cpu = cpu_percent([[pid] for pid in pids], WATCH_SECONDS)
        memory, bare_memory, peer_memory = map(_anonymous_mb, pids)
        _wait_for_value(with_collection, [*query, "sum(up)"], 2)
        _wait_for_value(with_collection, [*query, "count(fairway_task_memory_bytes)"], TASK_COUNT)
    report = Report("collection", f"Collection at {TASK_COUNT} tasks, with history and a scrape every 15 s")
    for unit, overhead, peer, limit in (
        ("% of a core", cpu - bare_cpu, peer_cpu, CPU_PERCENT_MAX),
        ("MB", memory - bare_memory, peer_memory, MEMORY_MB_MAX),
    ):
        ratio = quotient([peer], [overhead])
        bar = f"under {limit:g} {unit}"
        report.rows.append(
            Row(
                "collection",
                unit,
                [overhead],
                "node exporter",
                [peer],
                "exporter / Fairway",
                ratio,
                bar,
                overhead < limit,
            )
        )
    report.notes += [
        f"All of fairwayd: {cpu:.2f} % of a core and {memory:.1f} MB; without both, {bare_cpu:.2f} % and "
        f"{bare_memory:.1f} MB.",
        "Memory is resident and anonymous. The node exporter measures only the host, and keeps no history.",
    ]
    return report


def _wait_for_value(side: FairwaySide, query: list[str], expected: int) -> None:
    def values() -> list[int]:
        return [int(sample["value"][1]) for sample in json.loads(side.lab.run_in(HOST, query).stdout)]

    try:
        wait(lambda: values() == [expected], f"{query[-1]} is {expected}", SCRAPE_SECONDS_MAX, 1.0)
    except LabError as error:
        raise LabError(f"{error}; Prometheus answers {values()}") from None


def _restart(side: FairwaySide, build: Path) -> None:
    old_pid = side.lab.change_build(HOST, build)
    deadline = time.monotonic() + RESTART_SECONDS_MAX
    while time.monotonic() < deadline:
        with contextlib.suppress(LabError):
            if side.lab.process_ids(HOST).get("fairwayd", old_pid) != old_pid:
                side.fairway("ls")
                return
        time.sleep(0.2)
    raise LabError(f"fairwayd did not come back within {RESTART_SECONDS_MAX:.0f} s")


def _bare_build(build: Path) -> Path:
    for name in _PACKAGES:
        shutil.copytree(ROOT / name, build / name, ignore=shutil.ignore_patterns("node_modules"))
    with (build / "daemon/server/assembly/features.py").open("a") as features:
        features.write(_DISABLE_COLLECTION)
    return build


@contextlib.contextmanager
def _run_prometheus(side: FairwaySide, folder: Path) -> Iterator[list[str]]:
    """Runs Prometheus and the node exporter on the host, and yields the command for a query."""
    programs = (
        unpack_packages("prometheus", ["prometheus", "prometheus-node-exporter"], with_libraries=False) / "usr/bin"
    )
    (folder / "token").write_text(side.fairway("auth", "token", "create", "prometheus", "--role", "viewer", "-q"))
    (folder / "ca.pem").write_text(side.fairway("metrics", "--print", "ca"))
    (folder / "rules.yaml").write_text(side.fairway("metrics", "--print", "rules"))
    config = side.fairway("metrics", "--prometheus-config", "--folder", str(folder))
    (folder / "prometheus.yml").write_text(config + _NODE_JOB)
    exporter = [f"{programs}/prometheus-node-exporter", "--web.listen-address=127.0.0.1:9100", "--no-collector.systemd"]
    server = [f"{programs}/prometheus", "--web.listen-address=127.0.0.1:9090", f"--config.file={folder}/prometheus.yml"]
    server.append("--storage.tsdb.path=/run/prometheus")
    processes = [side.lab.popen(HOST, command, stderr=subprocess.DEVNULL) for command in (exporter, server)]
    try:
        yield [f"{programs}/promtool", "query", "instant", "-ojson", "http://127.0.0.1:9090"]
    finally:
        side.lab.kill(HOST)
        for process in processes:
            process.wait()


def _anonymous_mb(pid: int) -> float:
    return int(Path(f"/proc/{pid}/status").read_text().partition("RssAnon:")[2].split()[0]) * 1024 / 1e6
