"""Compares `fairway logs --grep` on 1 GB of logs on three hosts with `grep` on the same files.

The logs are written as the rotated files of six running tasks, and both sides read them from the page cache.
A "side" is a system under test, a "bar" is a result's target, and a "lab" is a test cluster on this machine.
"""

from __future__ import annotations

import os
import random
import statistics
import subprocess
import tempfile
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from bench.fairway_side import make_lab
from bench.logs import fairway
from bench.size import sized  # sized(a, b) is a in a real run, and b in a smoke test
from bench.table import Report, Row, quotient
from lab import images
from lab.cluster import Lab
from lab.host import program_folder
from lab.layout import LabError
from runtime.logs import files as log_files
from runtime.logs import format as log_format

HOSTS = 3
TASKS = 6
FILES = sized(17, 1)  # log files per task
FILE_BYTES = 10_000_000
LINES_AT_ONCE = 100  # lines that share a timestamp
RUNS = sized(5, 1)
FIRST_S_MAX = 1.0
RATIO_MAX = 3.0
IMAGE = "static-web"
COMPOSE = f"""
name: search
services:
  api:
    image: {IMAGE}:1
    command: [sleep, "86400"]
    stop_grace_period: 0s
    logging: {{options: {{max-file: "100"}}}}
    deploy: {{replicas: {TASKS}}}
"""
USUAL = b'{"level":"info","msg":"request served","method":"GET","path":"/api/orders/%d","status":200,"ms":%d}\n'
RARE = b'{"level":"error","msg":"dial tcp 10.0.3.7:5432: connection refused","path":"/api/orders/7","status":503}\n'
CASES = {  # the arguments of `fairway logs`, and of grep
    "text": (["--grep", "connection refused"], ["connection refused"]),
    "ignoring case": (["-i", "--grep", "Connection Refused"], ["-i", "Connection Refused"]),
    "expression": (
        ["--grep", '(refused|timed out).*"status":5[0-9]+'],
        ["-E", '(refused|timed out).*"status":5[0-9]+'],
    ),
    "--where": (["--where", "level=error"], ['"level":"error"']),
}


@dataclass
class Times:
    """Holds each run's seconds until the first line of output, and until the command ended."""

    first_s: list[float] = field(default_factory=list)
    end_s: list[float] = field(default_factory=list)


def measure() -> Report:
    with make_lab(HOSTS, host_cpu_millis=64_000) as lab:
        socket = str(lab.socket(lab.hosts()[0]))
        paths = _prepare(lab, socket)
        size_bytes = sum(path.stat().st_size for path in paths)
        report = Report("observe", f"Searching {size_bytes / 1e9:.2f} GB of logs of {TASKS} tasks on {HOSTS} hosts")
        for name, (fairway_arguments, grep_arguments) in CASES.items():
            fairway_times = Times()
            grep_times = Times()
            for _ in range(RUNS):
                hits = _run(
                    [str(program_folder() / "fairway"), "logs", "search", *fairway_arguments], socket, fairway_times
                )
                if hits != (expected := _run(["grep", *grep_arguments, *map(str, paths)], socket, grep_times)):
                    raise LabError(f"{name}: fairway found {hits} lines, grep {expected}")
            report.rows += _rows(name, fairway_times, grep_times)
    report.notes.append("The times include the start of the command. All hosts share this machine's cores.")
    return report


def _rows(name: str, fairway_times: Times, grep_times: Times) -> list[Row]:
    ratio = quotient(fairway_times.end_s, grep_times.end_s)
    is_first_hit_on_time = statistics.median(fairway_times.first_s) <= FIRST_S_MAX
    bar = f"at most {RATIO_MAX:.0f}"
    met = ratio is not None and ratio <= RATIO_MAX
    return [
        Row(
            f"{name}: first hit",
            "s",
            fairway_times.first_s,
            "-",
            [],
            "",
            None,
            f"at most {FIRST_S_MAX:.0f}",
            is_first_hit_on_time,
        ),
        Row(
            f"{name}: end",
            "s",
            fairway_times.end_s,
            "grep",
            grep_times.end_s,
            "Fairway's time / grep's",
            ratio,
            bar,
            met,
        ),
    ]


def _prepare(lab: Lab, socket: str) -> list[Path]:
    """Deploys the tasks, fills their logs, and returns the paths of the files."""
    fairway(socket, "image", "load", str(images.build(IMAGE)))
    with tempfile.TemporaryDirectory() as project:
        file = Path(project) / "compose.yaml"
        file.write_text(COMPOSE)
        fairway(socket, "deploy", str(file))
    roots = [Path(f"/proc/{lab.process_ids(host)['fairwayd']}/root") for host in lab.hosts()]
    folders = [folder for root in roots for folder in (root / "var/log/fairway/tasks").iterdir()]
    if len(folders) != TASKS:
        raise LabError(f"{len(folders)} tasks have a log, not {TASKS}")
    rng = random.Random(1)
    start_ns = time.time_ns() - 86_400 * 10**9
    for folder in folders:
        _fill(folder, start_ns, rng)
    os.sync()  # otherwise writeback would compete with the search
    return [path for folder in folders for path in folder.glob("*.log")]


def _fill(folder: Path, unix_ns: int, rng: random.Random) -> None:
    """Writes a task's log files. One line in 100,000 is a match."""
    blocks = [
        b"".join(b"@ out " + USUAL % (rng.randrange(10**7), rng.randrange(900)) for _ in range(LINES_AT_ONCE))
        for _ in range(100)
    ]
    for number in range(1, FILES + 1):
        with log_files.path_of(folder, number).open("wb") as file:
            while file.tell() < FILE_BYTES:
                unix_ns += rng.randrange(10**10)
                lines = rng.choice(blocks) + (b"@ out " + RARE if rng.random() < LINES_AT_ONCE / 100_000 else b"")
                file.write(lines.replace(b"@", log_format.stamp(unix_ns)))


def _run(command: Sequence[str], socket: str, times: Times) -> int:
    """Times a command, and counts its lines. It writes to a pipe, since grep stops at the first match for /dev/null."""
    started_s = time.monotonic()
    environment = {**os.environ, "FAIRWAY_SOCKET": socket, "LC_ALL": "C.UTF-8"}
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        first_line = process.stdout.readline()
        times.first_s.append(time.monotonic() - started_s)
        count = (first_line + process.stdout.read()).count(b"\n")
    times.end_s.append(time.monotonic() - started_s)
    if process.returncode != 0:
        raise LabError(f"{command[0]} ended with {process.returncode}")
    return count
