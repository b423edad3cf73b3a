"""Compares a call to a service in another region (a linked cluster) with a direct call, and times a failover.

A "bar" is a result's target, and a "lab" is a test cluster on this machine.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import socket
import socketserver
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

from bench.fairway_side import make_lab
from bench.programs import ROOT, WAIT_SECONDS_MAX, output_of, wait
from bench.size import sized  # sized(a, b) is a in a real run, and b in a smoke test
from bench.table import Report, Row, quotient
from lab import images
from lab.cluster import Lab
from lab.host import program_folder
from lab.sites import parse_sites
from net.netlink.namespaces import within_namespace

HOSTS = {"eu": "host-1", "us": "host-2", "ap": "host-3"}
DELAY_MS, CALLS, RUNS = sized((40, 20, 3), (40, 2, 1))
HTTP_PORT = 8000
TCP_PORT = 9000
CALL_TIMEOUT_S = 1.0  # timeout of each call
FAILOVER_S_MAX = 10.0
IDLE = {"image": "busybox:1", "init": True, "command": ["sleep", "100000"]}
EXPORT = {"http": {"port": HTTP_PORT}, "export": {"ports": [HTTP_PORT, TCP_PORT], "failover": True}}


class _Server(socketserver.ThreadingTCPServer):
    daemon_threads = True
    region = ""


class _Handler(socketserver.StreamRequestHandler):
    server: _Server

    def handle(self) -> None:
        with contextlib.suppress(OSError):
            for line in self.rfile:
                if line != b"\r\n":
                    continue
                self.wfile.write(f"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{self.server.region}".encode())


@contextlib.contextmanager
def _serving(namespace: Path, port: int, region: str) -> Iterator[None]:
    with within_namespace(namespace, lambda: _Server(("", port), _Handler)) as server:
        server.region = region
        threading.Thread(target=server.serve_forever, args=[0.1], daemon=True).start()
        try:
            yield
        finally:
            server.shutdown()


class _Regions:
    """Sets up three regions. The service api has tasks in us and ap, and none in eu, where web calls it."""

    def __init__(self, lab: Lab, folder: Path, stack: contextlib.ExitStack) -> None:
        self.lab = lab
        for region in ("us", "ap"):
            self.fairway(region, "region", "join", self.fairway("eu", "region", "invite", "-q").strip())
        for region in ("us", "ap", "eu"):
            api = IDLE | {"scale": int(region != "eu"), "x-fairway": EXPORT}
            (folder / "shop.json").write_text(json.dumps({"name": "shop", "services": {"web": IDLE, "api": api}}))
            self.fairway(region, "image", "load", str(images.build("busybox")))
            self.fairway(region, "allow", "export", "shop")
            self.fairway(region, "deploy", str(folder / "shop.json"), "--detach")
            if region != "eu":
                for port in (HTTP_PORT, TCP_PORT):
                    stack.enter_context(_serving(self.namespace(region, "api"), port, region))
        stack.enter_context(_serving(self.namespace("us"), TCP_PORT, "us"))
        self.caller = self.namespace("eu", "web")

    def fairway(self, region: str, *arguments: str) -> str:
        environment = {**os.environ, "FAIRWAY_SOCKET": str(self.lab.socket(HOSTS[region]))}
        return output_of([str(program_folder() / "fairway"), *arguments], f"`fairway {arguments[0]}`", environment)

    def namespace(self, region: str, service: str = "") -> Path:
        """Returns the network namespace of the service's task or, without a service, of the host."""
        daemon = Path(f"/proc/{self.lab.process_ids(HOSTS[region])['fairwayd']}")
        if not service:
            return daemon / "ns/net"

        def running() -> list[str]:
            tasks = json.loads(self.fairway(region, "ps", f"shop/{service}", "-o", "json"))
            return [task["meta"]["id"] for task in tasks if task["status"]["state"] == "running"]

        wait(lambda: bool(running()), f"{service} runs in {region}", 30)
        return daemon / "root/run/fairway/netns" / running()[0]

    def address(self, name: str) -> str:
        lookup_script = f"until nslookup -type=a {name}.fairway.internal; do sleep 1; done"
        output = self.fairway("eu", "exec", "shop/web", "--", "timeout", "20", "sh", "-c", lookup_script)
        return output.rpartition("Address:")[2].strip()


def _connect(namespace: Path, address: str, port: int) -> http.client.HTTPConnection:
    connection = http.client.HTTPConnection(address)
    connection.sock = within_namespace(namespace, lambda: socket.create_connection((address, port), CALL_TIMEOUT_S))
    return connection


def _get(connection: http.client.HTTPConnection) -> str:
    connection.request("GET", "/")
    return connection.getresponse().read().decode()


def _responding_region(namespace: Path, address: str, port: int) -> str:
    """Returns the region that answers on a new connection, or "" if none does."""
    failures = contextlib.suppress(OSError, http.client.HTTPException)
    with failures, contextlib.closing(_connect(namespace, address, port)) as connection:
        region = _get(connection)
        return region if region in HOSTS else ""
    return ""


def _time_calls_ms(call: Callable[[], str]) -> list[float]:
    wait(lambda: bool(call()), "a call is answered")
    durations_ms = []
    for _ in range(CALLS):
        started_s = time.monotonic()
        if call():
            durations_ms.append((time.monotonic() - started_s) * 1000)
    return durations_ms


def _latencies(namespace: Path, address: str, port: int) -> dict[str, list[float]]:
    new_connection_ms = _time_calls_ms(lambda: _responding_region(namespace, address, port))
    with contextlib.closing(_connect(namespace, address, port)) as connection:
        connection.sock.settimeout(WAIT_SECONDS_MAX)  # a timeout would leave the connection unusable
        return {"a new": new_connection_ms, "an open": _time_calls_ms(lambda: _get(connection))}


def _time_failover(regions: _Regions, vip: str) -> float:
    """Cuts off the serving region, and returns the seconds until the other answers both HTTP and TCP."""

    region_by_port: dict[int, str] = {}

    def serving_regions() -> set[str]:
        region_by_port.update({port: _responding_region(regions.caller, vip, port) for port in (HTTP_PORT, TCP_PORT)})
        return set(region_by_port.values())

    wait(lambda: serving_regions() in ({"us"}, {"ap"}), "one region serves")
    cut_region = region_by_port[HTTP_PORT]
    started_s = time.monotonic()
    regions.lab.cut(cut_region)
    wait(lambda: serving_regions() == {"us", "ap"} - {cut_region}, "the other region serves")
    elapsed_s = time.monotonic() - started_s
    regions.lab.heal()
    # Use the region's own VIP: both regions are equally far away, so calls to `vip` need not return to it.
    region_vip = regions.address(f"api.shop.{cut_region}")
    wait(lambda: _responding_region(regions.caller, region_vip, HTTP_PORT) == cut_region, "the region answers again")
    return elapsed_s


def measure(_sides: Sequence[str]) -> Report:
    report = Report("regions", f"Calls between regions that are {DELAY_MS} ms apart; medians")
    with contextlib.ExitStack() as stack:
        sites = parse_sites(",".join(f"{region}/{region}=public" for region in HOSTS))
        lab = stack.enter_context(make_lab(len(HOSTS), build=ROOT, sites=sites, delay_ms=DELAY_MS))
        regions = _Regions(lab, Path(stack.enter_context(tempfile.TemporaryDirectory())), stack)
        direct_latencies = _latencies(regions.namespace("eu"), lab.public_address(HOSTS["us"]), TCP_PORT)
        remote_vip = regions.address("api.shop.us")
        for kind, port in (("HTTP", HTTP_PORT), ("TCP", TCP_PORT)):
            for connection_kind, latencies in _latencies(regions.caller, remote_vip, port).items():
                label = f"{kind}, a call on {connection_kind} connection"
                ratio = quotient(latencies, direct_latencies[connection_kind])
                report.rows.append(
                    Row(label, "ms", latencies, "bare link", direct_latencies[connection_kind], "Fairway / bare", ratio)
                )
        seconds = [_time_failover(regions, regions.address("api.shop")) for _ in range(RUNS)]
        bar = f"under {FAILOVER_S_MAX:g} s in every run"
        met = max(seconds) < FAILOVER_S_MAX
        report.rows.append(Row("a region goes dark: another serves", "s", seconds, "", [], "", None, bar, met))
    report.notes.append(f"The client gives each call {CALL_TIMEOUT_S:g} s, and then tries again.")
    return report
