"""Checks that no log line is lost while fairwayd is killed.

On three hosts, 50 tasks write 1,000 lines a second each, and every host's fairwayd is killed twice. All lines must
arrive once and in order, and the daemons' memory must stay flat.

There is no comparison with other systems: Docker's logs stop with its daemon, and Podman has no daemon.
A "lab" is a test cluster on this machine.
"""

from __future__ import annotations

import contextlib
import os
import secrets
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

from bench.fairway_side import make_lab
from bench.process_cost import cpu_seconds
from bench.programs import ROOT, output_of, wait
from bench.size import sized  # sized(a, b) is a in a real run, and b in a smoke test
from bench.table import Report, Row
from lab import images
from lab.cluster import Lab
from lab.host import program_folder
from lab.layout import LabError

TASKS = sized(50, 3)
LINES_A_SECOND = 1_000  # per task
SECONDS = sized(60, 15)
KILLS = sized(2, 1)  # how often each host's fairwayd is killed
HOSTS = 3
KILL_PAUSE_SECONDS = 3.0  # if all restarted at once on few cores, a host would count as down and lose its tasks
WAIT_SECONDS_MAX = 120.0
POLL_SECONDS = 0.5
SETTLE_SECONDS = sized(10.0, 1.0)  # from a daemon's start until its memory is sampled
GROWTH_MB_MAX = 25.0
IMAGE = "shop-web"  # it includes Python
# Writes lines at the given rate, in batches of ten milliseconds, and then keeps running.
_WRITER = """
import os, signal, time
rate, total = {rate}, {total}
begun, count = time.monotonic(), 0
while count < total:
    due = min(total, int((time.monotonic() - begun) * rate) + 1)
    data = b"".join(b"line %08d of a task that writes as fast as it is asked to\\n" % n for n in range(count, due))
    while data:
        data = data[os.write(1, data):]
    count = due
    time.sleep(0.01)
signal.pause()
"""


@dataclass
class LineCounts:
    """Counts the lines that were read from the tasks' logs."""

    expected: int
    read: int = 0
    lost: int = 0
    repeated: int = 0  # duplicated or out of order
    seconds: float = 0.0  # time spent reading


@dataclass
class Cost:
    """Holds the CPU and memory that all hosts' fairwayd used while the tasks wrote."""

    cpu_seconds: float = 0.0
    seconds: float = 0.0
    memory_mb: dict[tuple[str, int], list[float]] = field(default_factory=dict)  # (host, PID) -> a sample per second


def measure(_sides: Sequence[str]) -> Report:
    with contextlib.ExitStack() as stack:
        lab = stack.enter_context(make_lab(HOSTS, host_cpu_millis=64_000))
        counts, cost = run(lab, TASKS, LINES_A_SECOND, SECONDS, KILLS)
    growth = [statistics.median(samples[-3:]) - samples[0] for samples in cost.memory_mb.values() if len(samples) > 3]
    peak_mb = max((value for samples in cost.memory_mb.values() for value in samples), default=0.0)
    cpu = cost.cpu_seconds / cost.seconds * 100
    is_complete = counts.read == counts.expected
    description = f"{TASKS} tasks, {LINES_A_SECOND:,} lines/s each, {SECONDS} s, every fairwayd killed {KILLS} times"
    return Report(
        "logs",
        f"What is kept of {description}",
        [
            Row("lines read", "lines", [counts.read], "written", [counts.expected], "", None, "all", is_complete),
            Row("lost", "lines", [counts.lost], "-", [], "", None, "none", not counts.lost),
            Row("twice or out of order", "lines", [counts.repeated], "-", [], "", None, "none", not counts.repeated),
            Row("memory of a fairwayd", "MB RSS", [peak_mb], "-", [], "", None),
            Row(
                "its growth while it reads logs",
                "MB",
                growth,
                "-",
                [],
                "",
                None,
                f"at most {GROWTH_MB_MAX:.0f}",
                bool(growth) and max(growth) <= GROWTH_MB_MAX,
            ),
            Row("CPU of all fairwayd together", "% of a core", [cpu], "-", [], "", None),
            Row("`fairway logs` of all of it", "lines/s", [counts.read / counts.seconds], "-", [], "", None),
        ],
        ["The daemons' starts are part of their CPU; the tasks, their shims and the lab share the machine with them."],
    )


def run(lab: Lab, tasks: int, rate: int, seconds: int, kills: int) -> tuple[LineCounts, Cost]:
    """Runs the writers, kills the daemons and reads the logs, on a running lab. Removes the app at the end."""
    socket = str(lab.socket(lab.hosts()[0]))
    app = f"logs-{secrets.token_hex(3)}"
    fairway(socket, "image", "load", str(images.build(IMAGE)))
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder) / "compose.yaml"
        file.write_text(_compose(app, tasks, _WRITER.format(rate=rate, total=rate * seconds)))
        fairway(socket, "deploy", str(file), "--detach")
    try:
        cost = _sample_and_kill(lab, tasks, seconds, kills)
        return _check_logs(socket, app, tasks, rate * seconds), cost
    finally:
        fairway(socket, "rm", app)


def fairway(socket: str, *arguments: str) -> str:
    return output_of(
        [str(program_folder() / "fairway"), *arguments],
        f"`fairway {arguments[0]}`",
        {**os.environ, "FAIRWAY_SOCKET": socket},
    )


def _compose(app: str, tasks: int, script: str) -> str:
    program = "\n".join(f"        {line}" for line in script.strip().splitlines())
    return (
        f"name: {app}\nservices:\n  writer:\n    image: {IMAGE}:1\n    init: false\n    stop_grace_period: 0s\n"
        f"    logging: {{options: {{max-size: 100m}}}}\n"
        f"    entrypoint: [python3, -c]\n    command:\n      - |\n{program}\n    deploy: {{replicas: {tasks}}}\n"
    )


def _sample_and_kill(lab: Lab, tasks: int, seconds: int, kills: int) -> Cost:
    """Samples the daemons until the tasks have finished writing, and meanwhile kills them one after the other."""
    wait(lambda: _count_writers(lab) >= tasks, f"{tasks} tasks run", WAIT_SECONDS_MAX, POLL_SECONDS)
    cost = Cost()
    started_s = time.monotonic()
    kill_offsets_s = [seconds * (number + 1) / (kills + 1) for number in range(kills)]
    stop = threading.Event()
    watcher = threading.Thread(target=_sample, args=(lab, cost, stop))
    watcher.start()
    try:
        for offset_s in kill_offsets_s:
            time.sleep(max(0.0, started_s + offset_s - time.monotonic()))
            for host in lab.hosts():
                lab.restart_daemon(host)
                time.sleep(KILL_PAUSE_SECONDS)
        time.sleep(max(0.0, started_s + seconds - time.monotonic()))
    finally:
        stop.set()
        watcher.join()
    cost.seconds = time.monotonic() - started_s
    return cost


def _count_writers(lab: Lab) -> int:
    """Counts the writer processes on this machine."""
    count = 0
    for entry in Path("/proc").iterdir():
        with contextlib.suppress(OSError):
            if entry.name.isdigit() and b"of a task that writes" in (entry / "cmdline").read_bytes():
                count += b"python3" in (entry / "cmdline").read_bytes()[:20]
    return count


def _sample(lab: Lab, cost: Cost, stop: threading.Event) -> None:
    """Samples each daemon process: its CPU since it was first seen, and its memory once it has settled."""
    first_samples: dict[int, tuple[float, float]] = {}  # PID -> (time first seen, CPU seconds then)
    latest_cpu_s: dict[int, float] = {}
    while not stop.wait(1.0):
        is_first_round = not latest_cpu_s  # a daemon that appears later has restarted, so all its CPU time counts
        for host in lab.hosts():
            with contextlib.suppress(OSError, LabError, KeyError):
                pid = lab.process_ids(host)["fairwayd"]
                cpu_s = cpu_seconds([pid])
                first_seen_s, _ = first_samples.setdefault(pid, (time.monotonic(), cpu_s if is_first_round else 0.0))
                latest_cpu_s[pid] = max(latest_cpu_s.get(pid, 0.0), cpu_s)
                if time.monotonic() - first_seen_s > SETTLE_SECONDS:
                    cost.memory_mb.setdefault((host, pid), []).append(_rss_mb(pid))
    cost.cpu_seconds = sum(cpu_s - first_samples[pid][1] for pid, cpu_s in latest_cpu_s.items())


def _rss_mb(pid: int) -> float:
    """Returns a process's resident memory. Raises OSError if it has ended."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    kilobytes = [int(line.split()[1]) for line in lines if line.startswith("VmRSS:")]
    if not kilobytes:
        raise ProcessLookupError(f"process {pid} has ended")
    return kilobytes[0] * 1024 / 1e6


def _check_logs(socket: str, app: str, tasks: int, lines_per_task: int) -> LineCounts:
    """Waits for every task's last line, and then checks the output of `fairway logs`."""
    counts = LineCounts(tasks * lines_per_task)
    last_line = f"line {lines_per_task - 1:08d} "

    def has_ended() -> bool:
        with contextlib.suppress(LabError):
            return fairway(socket, "logs", f"{app}/writer", "--tail", "1").count(last_line) == tasks
        return False

    wait(has_ended, "every task's last line is there", WAIT_SECONDS_MAX, POLL_SECONDS)
    started_s = time.monotonic()
    process = subprocess.Popen(
        [str(program_folder() / "fairway"), "logs", f"{app}/writer"],
        env={**os.environ, "FAIRWAY_SOCKET": socket},
        stdout=subprocess.PIPE,
        cwd=ROOT,
    )
    assert process.stdout is not None
    next_numbers: dict[bytes, int] = {}
    for line in process.stdout:
        task, _, text = line.partition(b" | ")
        number = int(text[5:13])
        expected_number = next_numbers.get(task, 0)
        counts.read += 1
        if number > expected_number:
            counts.lost += number - expected_number
        elif number < expected_number:
            counts.repeated += 1
            continue
        next_numbers[task] = number + 1
    counts.seconds = time.monotonic() - started_s
    counts.lost += (
        sum(lines_per_task - number for number in next_numbers.values()) + (tasks - len(next_numbers)) * lines_per_task
    )
    if process.wait() != 0:
        raise LabError(f"fairway logs ended with {process.returncode}")
    return counts


if __name__ == "__main__":
    tasks, rate, seconds, kills = map(int, sys.argv[2:6])
    print(*run(Lab.open(sys.argv[1]), tasks, rate, seconds, kills), sep="\n")
