"""Measures what clients of a route and a published port see when a host with some of the tasks loses power."""

from __future__ import annotations

import contextlib
import json
import subprocess
import sys
import time
from collections.abc import Sequence
from typing import Any

from bench.fairway_side import IMAGE, FairwaySide
from bench.ingress.peers import BACKEND_PORT, backend_image
from bench.programs import ROOT
from bench.recovery import HOSTS, REPLICAS, WAIT_SECONDS_MAX, power_cut, wait_balanced
from bench.size import sized
from bench.table import Report, Row
from spec.http.service import HTTP_PORT

RUNS = sized(3, 1)
RATE_PER_SECOND = 25
BEFORE_SECONDS = 2.0
AFTER_SECONDS = 8.0
TIMEOUT_SECONDS = 10.0
ROUTE_SECONDS_MAX = 0.5
PORT = 8080
ROUTE = "route"
POOLED_ROUTE = "route with open connections to the tasks"
PUBLISHED = "published port"
PATHS = {ROUTE: f"{HTTP_PORT}/once/", POOLED_ROUTE: f"{HTTP_PORT}/", PUBLISHED: f"{PORT}/"}
SERVICE = {
    "image": IMAGE,
    "command": "nginx -e stderr -c /etc/nginx.conf",
    "ports": [f"{PORT}:{BACKEND_PORT}"],
    "stop_grace_period": "0s",
    "deploy": {"replicas": REPLICAS},
    "x-fairway": {"http": {"port": BACKEND_PORT, "routes": [{"path": "/"}]}},
}


def measure(_sides: Sequence[str]) -> Report:
    report = Report("host-loss", f"One of {HOSTS} hosts loses power under {RATE_PER_SECOND} requests a second")
    with FairwaySide(backend_image(), HOSTS) as side:
        side.lab.client()
        side.deploy("site", json.dumps({"name": "site", "services": {"web": SERVICE}}))
        for way in PATHS:
            results = [_one_run(side, way, leads=run % 2 == 1) for run in range(RUNS)]
            report.notes += [
                f"{way}: failures by reason: {result['reasons']}" for result in results if result["failed"]
            ]
            failed = [result["failed"] for result in results]
            slowest = [result["latency_ms_max"] / 1000 for result in results]
            time_bar = f"under {ROUTE_SECONDS_MAX} s" if way == ROUTE else ""
            report.rows += [
                _row(f"{way}: failed requests", "", failed, "none", not max(failed)),
                _row(f"{way}: slowest answer", "s", slowest, time_bar, max(slowest) < ROUTE_SECONDS_MAX),
            ]
    report.notes += [
        f"{REPLICAS} tasks of nginx; {RUNS} power cuts each, every second one of the leader. Bars hold for every run.",
        f"The client opens a connection for each request, and waits {TIMEOUT_SECONDS:g} s for its answer.",
        "For the first route, nginx closes each connection after one answer.",
        "On an open connection, a request waits until the lost task is replaced, and is then repeated.",
    ]
    return report


def _row(what: str, unit: str, values: list[float], bar: str, met: bool) -> Row:
    return Row(what, unit, values, "", [], "", None, bar, met if bar else None)


def _one_run(side: FairwaySide, way: str, leads: bool) -> dict[str, Any]:
    wait_balanced(side)
    entry, *_, lost = side.lab.hosts()
    side.fairway("raft", "transfer", lost if leads else entry)
    options = f"--rate {RATE_PER_SECOND} --seconds {BEFORE_SECONDS + AFTER_SECONDS} --timeout {TIMEOUT_SECONDS} --json"
    command = [sys.executable, "-m", "lab.load", f"http://{side.lab.address(entry)}:{PATHS[way]}", *options.split()]
    with contextlib.ExitStack() as stack:
        load = stack.enter_context(side.lab.popen("client", command, stdout=subprocess.PIPE, cwd=ROOT))
        time.sleep(BEFORE_SECONDS)
        stack.enter_context(power_cut(side, lost))
        return dict(json.loads(load.communicate(timeout=WAIT_SECONDS_MAX)[0]))
