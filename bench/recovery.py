"""Measures how long requests fail after a power cut, a change of address, or damage to a host's network.

A "side" is a system under test, a "bar" is a result's target, and a "lab" is a test cluster on this machine.
"""

from __future__ import annotations

import contextlib
import json
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

from bench.fairway_side import IMAGE, FairwaySide
from bench.programs import ROOT, wait
from bench.size import sized  # sized(a, b) is a in a real run, and b in a smoke test
from bench.table import Report, Row
from lab.images import base_root
from lab.layout import LabError, host_address

HOSTS = 3
REPLICAS = 6
REPLACED_SECONDS_MAX = 8.0
RUNS = sized(3, 1)
RATE_PER_SECOND = 100
LOAD_BEFORE_SECONDS = 1.0
WAIT_SECONDS_MAX = 60.0
POLL_SECONDS = 0.2
PORT = 8080
FLOATING = "10.99.0.200"
NEW_ADDRESS = host_address(40)
SERVICE = {
    "image": IMAGE,
    "command": ["httpd", "-f", "-p", "8000", "-h", "/www"],
    "ports": [f"{PORT}:8000"],
    "stop_grace_period": "0s",
    "deploy": {"replicas": REPLICAS},
    "x-fairway": {"floating_addresses": [FLOATING]},
}
Fault = Callable[[FairwaySide, str], contextlib.AbstractContextManager[None]]


@dataclass(frozen=True)
class Case:
    """Describes a fault and the longest outage that it may cause.

    The fault hits a host with `role`. `entry` says where the client connects: to that host ("host"), to another one
    ("other"), or to the floating address ("floating").
    """

    what: str  # the label in the report
    fault: Fault
    role: str
    entry: str
    seconds_max: float
    encrypted: bool = False


@contextlib.contextmanager
def power_cut(side: FairwaySide, host: str) -> Iterator[None]:
    side.lab.kill(host)
    yield
    side.lab.start(host)


@contextlib.contextmanager
def _new_address(side: FairwaySide, host: str) -> Iterator[None]:
    side.lab.change_address(host, side.lab.address(host), NEW_ADDRESS)
    yield
    side.lab.change_address(host, NEW_ADDRESS, side.lab.address(host))


def _command(script: str) -> Fault:
    @contextlib.contextmanager
    def fault(side: FairwaySide, host: str) -> Iterator[None]:
        side.lab.run_in(host, ["sh", "-ec", script])
        yield

    return fault


CASES = (
    Case("power cut of a follower", power_cut, "follower", "other", 8.0),
    Case("power cut of the leader", power_cut, "leader", "other", 8.0),
    Case("power cut of the host with a floating address", power_cut, "follower", "floating", 8.0),
    Case("new address of a follower", _new_address, "follower", "other", 2.0),
    Case("new address of the leader", _new_address, "leader", "other", 2.0),
    Case("nftables flushed", _command("nft flush ruleset"), "follower", "host", 2.0),
    Case("overlay device deleted", _command("ip link del fwx0"), "follower", "host", 2.0),
    Case(
        "WireGuard device deleted",
        _command("ip link del $(ip -o link | grep -o 'fww[0-9]')"),
        "follower",
        "host",
        2.0,
        True,
    ),
)


def measure(_sides: Sequence[str]) -> Report:
    root = base_root()
    root.add_text("www/index.html", "ok\n")
    report = Report("recovery", f"Recovery from faults on {HOSTS} hosts; medians of {RUNS} runs")
    with FairwaySide(root, HOSTS) as side:
        side.lab.client()
        side.deploy("site", json.dumps({"name": "site", "services": {"web": SERVICE}}))
        for role in ("follower", "leader"):
            seconds = [_time_replacement(side, role) for _ in range(RUNS)]
            report.rows.append(_row(f"power cut of the {role}: all tasks ready", seconds, REPLACED_SECONDS_MAX))
        for case in CASES:
            if case.encrypted:
                side.fairway("net", "encryption", "set", "wireguard")
            seconds = [_one_run(side, case) for _ in range(RUNS)]
            report.rows.append(_row(f"{case.what}: requests fail", seconds, case.seconds_max))
    report.notes.append(
        f"A client opens {RATE_PER_SECOND} connections a second to a published port of {REPLICAS} tasks.\n"
        "A request fails if it has no answer in 0.5 s, so one that TCP has to send again counts as failed.\n"
        "Measured is the time from the first failed request to the last."
    )
    return report


def _row(label: str, seconds: list[float], seconds_max: float) -> Row:
    print(f"{label}: {', '.join(f'{value:.2f}' for value in seconds)} s", file=sys.stderr, flush=True)
    bar = f"under {seconds_max:g} s in every run"
    return Row(label, "s", seconds, "", [], "", None, bar, max(seconds) < seconds_max)


def _time_replacement(side: FairwaySide, role: str) -> float:
    wait_balanced(side)
    other_host, *_, host = side.lab.hosts()
    side.fairway("raft", "transfer", host if role == "leader" else other_host)
    lost_node_id = next(node.meta.id for node in side.nodes() if node.meta.name == host)

    def are_replaced() -> bool:
        with contextlib.suppress(LabError):  # there is no leader yet
            return sum(task.status.ready and task.node_id != lost_node_id for task in side.tasks("site")) == REPLICAS
        return False

    started_s = time.monotonic()
    with power_cut(side, host):
        wait(are_replaced, "the lost tasks are replaced", WAIT_SECONDS_MAX)
        return time.monotonic() - started_s


def wait_balanced(side: FairwaySide) -> None:
    """Rebalances the service until every host is ready and runs some of its tasks."""
    wait(lambda: _is_balanced(side), "all hosts are ready and have their tasks", WAIT_SECONDS_MAX, POLL_SECONDS)


def _one_run(side: FairwaySide, case: Case) -> float:
    wait_balanced(side)
    hosts = side.lab.hosts()
    host = hosts[-1]
    if case.entry == "floating":
        host = next(name for name in hosts if f" {FLOATING}/" in side.lab.run_in(name, ["ip", "address"]).stdout)
    other_host = next(name for name in hosts if name != host)
    side.fairway("raft", "transfer", host if case.role == "leader" else other_host)
    address = {"host": side.lab.address(host), "other": side.lab.address(other_host), "floating": FLOATING}[case.entry]
    wait(
        lambda: not _load_result(_start_load(side, address, 1.0))["failed"],
        "no request fails",
        WAIT_SECONDS_MAX,
        POLL_SECONDS,
    )
    with _start_load(side, address, LOAD_BEFORE_SECONDS + case.seconds_max + 2) as load:
        time.sleep(LOAD_BEFORE_SECONDS)
        with case.fault(side, host):
            return _load_result(load)["failing_span_seconds"]


def _is_balanced(side: FairwaySide) -> bool:
    try:
        side.fairway("rebalance", "--moves-per-minute", "600")
        side.fairway("rebalance", "site/web")
        return len({task.node_id for task in side.tasks("site") if task.status.ready}) == HOSTS and side.all_ready()
    except LabError:  # a host is still starting
        return False


def _start_load(side: FairwaySide, address: str, seconds: float) -> subprocess.Popen[bytes]:
    options = ["--rate", str(RATE_PER_SECOND), "--seconds", str(seconds), "--timeout", "0.5", "--json"]
    command = [sys.executable, "-m", "lab.load", f"http://{address}:{PORT}/", *options]
    return side.lab.popen("client", command, stdout=subprocess.PIPE, cwd=ROOT)


def _load_result(load: subprocess.Popen[bytes]) -> dict[str, float]:
    return dict(json.loads(load.communicate(timeout=WAIT_SECONDS_MAX)[0]))
