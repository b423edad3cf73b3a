"""Measures how fast Chromium loads the web UI's start page for a large cluster, against listing all tasks by gRPC.

The "gateway" is the `fairway ui` process, which serves the page and prints links to it.
"""

from __future__ import annotations

import contextlib
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc

from bench.observe.large_cluster import HOSTS, SOCKET, TASKS
from bench.size import sized  # sized(a, b) is a in a real run, and b in a smoke test
from bench.table import Report, Row
from proto.control_pb2 import ListTasksRequest
from proto.control_pb2_grpc import ControlStub

RUNS = sized(5, 1)
SECONDS_MAX = 1.0
KILOBYTES_MAX = 300
LATE_MS = 500  # bytes that arrive up to this long after the page is shown are counted too
# JavaScript that returns the time since navigation once the counts and the first problems are visible.
PAGE_SHOWN_SCRIPT = "() => /19,900 of 20,000[^]*Host down/.test(document.body.innerText) && performance.now()"


def measure() -> Report:
    with tempfile.TemporaryDirectory(prefix="fairway-page-") as folder, contextlib.ExitStack() as stack:
        socket = f"{folder}/{SOCKET}"
        daemon = stack.enter_context(_running(sys.executable, "-m", "bench.observe.large_cluster", folder))
        daemon.stdout.readline()
        fairway = str(Path(sys.executable).with_name("fairway"))
        gateway = stack.enter_context(_running(fairway, "ui", "--no-browser", "--socket", socket))
        seconds, kilobytes = zip(*_measure_loads(gateway), strict=True)
        peer_seconds, peer_kilobytes = zip(*(_list_all_tasks(socket) for _ in range(RUNS)), strict=True)
        daemon.terminate()
        unserved_calls = sorted(set(daemon.stdout.read().splitlines()))
    rows = [
        _row("first page shown", "s", seconds, peer_seconds, SECONDS_MAX),
        _row("first page, files included", "kB", kilobytes, peer_kilobytes, KILOBYTES_MAX),
    ]
    notes = [
        "Made-up state behind the real handlers and gateway; a browser with an empty cache for each load.",
        f"The first load, before which the voter has counted nothing, took {seconds[0]:.2f} s.",
    ]
    return Report("page", f"First page of {HOSTS:,} hosts and {TASKS:,} tasks", rows, notes + unserved_calls)


def _row(label: str, unit: str, page_values: tuple[float, ...], peer_values: tuple[float, ...], limit: float) -> Row:
    ratio = statistics.median(peer_values) / statistics.median(page_values)
    met = max(page_values) < limit
    return Row(
        label,
        unit,
        list(page_values),
        "ListTasks",
        list(peer_values),
        "ListTasks / page",
        ratio,
        f"under {limit:g} {unit}",
        met,
    )


@contextlib.contextmanager
def _running(*command: str) -> Iterator[Any]:
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.terminate()


def _measure_loads(gateway: Any) -> Iterator[tuple[float, float]]:
    from playwright.sync_api import sync_playwright

    with sync_playwright() as playwright:
        options = ["--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"]
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=options)
        for _ in range(RUNS):
            with browser.new_context() as context:
                yield _load(context, gateway.stdout.readline().strip())
            print(file=gateway.stdin, flush=True)  # asks for another link
        browser.close()


def _load(context: Any, link: str) -> tuple[float, float]:
    """Loads the page, and returns the seconds and the kilobytes transferred, including headers."""
    page = context.new_page()
    session = context.new_cdp_session(page)
    sizes: dict[str, int] = {}

    def on_data(event: dict[str, Any]) -> None:
        sizes[event["requestId"]] = sizes.get(event["requestId"], 0) + event["dataLength"]

    session.on("Network.dataReceived", on_data)  # for streams that stay open; counts uncompressed bytes
    session.on("Network.loadingFinished", lambda event: sizes.update({event["requestId"]: event["encodedDataLength"]}))
    session.send("Network.enable")
    page.goto(link, wait_until="commit")
    shown_ms = page.wait_for_function(PAGE_SHOWN_SCRIPT).json_value()
    page.wait_for_timeout(LATE_MS)
    return shown_ms / 1000, sum(sizes.values()) / 1000


def _list_all_tasks(socket: str) -> tuple[float, float]:
    with grpc.insecure_channel(f"unix:{socket}", [("grpc.max_receive_message_length", -1)]) as channel:
        started_s = time.perf_counter()
        reply = ControlStub(channel).ListTasks(ListTasksRequest())
        return time.perf_counter() - started_s, reply.ByteSize() / 1000
