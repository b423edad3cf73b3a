"""Compares Fairway's ingress proxy with other proxies (the "peers") in short alternating runs, on three hosts.

All proxies run in host-1's network, with the same backend. A peer whose name ends in "+" has metrics, retries and
timeouts turned on, as every Fairway route has.
A "side" is a system under test, a "bar" is a result's target, and a "lab" is a test cluster on this machine.
"""

from __future__ import annotations

import contextlib
import json
import math
import os
import statistics
import sys
import tempfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path

from bench.fairway_side import IMAGE, FairwaySide
from bench.ingress.changes import POLL_SECONDS, ROUTES, change_times
from bench.ingress.load import (
    AT_ONCE,
    HTTP2,
    HTTP2_CONNECTIONS,
    HTTPS,
    PLAIN,
    LoadTarget,
    figures,
    host_network,
    profile,
    task_network,
)
from bench.ingress.peers import (
    BACKEND_PORT,
    HOST_NAME,
    NAMES,
    SECURE_NAME,
    SIDECAR_PORT,
    SIDECARS,
    TLS_PORT_OFFSET,
    WITH_TLS,
    backend_image,
    peer_command,
    sidecar_commands,
    write_certificate,
)
from bench.ingress.upload import ROUND_TRIP_MS, UPLOAD_BYTES, upload_rates
from bench.process_cost import programs_beside
from bench.programs import running, wait
from bench.size import sized  # sized(a, b) is a in a real run, and b in a smoke test
from bench.table import Report, Row
from cli.compose.project import parse
from lab import conda_programs
from lab.cluster import Lab
from lab.layout import CACHE, LabError
from spec.http.service import HTTP_PORT, HTTPS_PORT, PROXY_PROGRAM

RUNS, UPLOADS, CHANGES = sized((7, 3, 200), (1, 1, 5))
SECONDS = 0.7
WARM_UP_SECONDS = 0.3
# Fairway's rate / that of equivalent peers.
RATE_SHARES_MIN = {"envoy+": 0.9, "traefik+": 1.0, "caddy+": 1.0, SIDECARS: 0.85}
UPLOAD_SHARE_MIN = 0.8
CHANGE_MS_MAX = 300
MESH = "mesh mTLS"
START_SECONDS_MAX = 90.0
PROFILES = CACHE / "ingress-profiles"
FIGURES = {
    "rate": ("throughput", "requests/s"),
    "p50": ("latency, p50", "ms"),
    "p99": ("latency, p99", "ms"),
    "user": ("proxy CPU, user", "µs/request"),
    "kernel": ("proxy CPU, kernel", "µs/request"),
    "memory": ("proxy memory", "MB"),
}
LoadTargets = dict[tuple[str, str], LoadTarget]  # keyed by (protocol or MESH, proxy name)
RunFigures = dict[tuple[str, str], list[dict[str, float]]]  # the figures of each run, with the same keys


def measure(sides: Sequence[str]) -> Report:
    cores = sorted(os.sched_getaffinity(0))
    client_cores = ",".join(map(str, cores[:-1] or cores))  # for the client and the backend; the last is the proxy's
    report = Report("ingress", f"{AT_ONCE} requests at once on open connections, 1 KiB from nginx")
    peers = [name for name in NAMES if name.rstrip("+") in sides]
    if "traefik" in peers:
        conda_programs.program("traefik")  # fails early if Traefik is not available
    PROFILES.mkdir(parents=True, exist_ok=True)
    with (
        FairwaySide(backend_image(), host_count=3) as side,
        tempfile.TemporaryDirectory(prefix="fairway-peers-") as folder,
    ):
        lab = side.lab
        _use_one_thread(side)
        side.deploy("ingress", _app(client_cores))
        hosts = [LoadTarget(lab.client_namespace(lab.client()), lab.address(host), HTTP_PORT) for host in lab.hosts()]
        wait(lambda: all(target.answers() for target in hosts), "every host serves the route", START_SECONDS_MAX)
        with _proxies(side, hosts[0], peers, Path(folder)) as targets:
            _pin(targets.values(), cores[-1:])
            results = _measure_in_turns(targets, client_cores)
            for name in ("fairway", "envoy"):
                if (PLAIN, name) not in targets:
                    continue
                shares = profile(targets[PLAIN, name], SECONDS, client_cores, PROFILES / f"{name}.txt")
                report.notes.append(f"Profile of {NAMES.get(name, 'Fairway')}: {shares}.")
            _pin(targets.values(), cores)
        with _mesh_targets(side, "envoy" in sides, Path(folder)) as targets:
            results |= _measure_in_turns(targets, client_cores)
        uploads = upload_rates(hosts[0].network, host_network(lab, "host-1"), UPLOADS, Path(folder))
        times = change_times(side, parse(_app(client_cores), "ingress.yaml", Path(folder), {}).spec, hosts, CHANGES)
    report.rows = [*_load_rows(results), _upload_row(uploads), *_change_rows(times)]
    print(f"Profiles by function are in {PROFILES}.", file=sys.stderr)
    report.notes += [
        f"{RUNS} turns of {SECONDS} s. Each proxy has one thread, on a core without client and backend.",
        "Memory is PSS, so Envoy's program counts in parts: all Envoys of this machine share it.",
        "A ratio is the median of the turns' ratios.",
        f"HTTPS is HTTP/1.1 with TLS. HTTP/2 has TLS too, and {HTTP2_CONNECTIONS} connections.",
        "+: with metrics, retries and timeouts, which every route has. The bare Envoy only forwards.",
        "Mesh: from a task to another host through two proxies, on any core. Plain: the same call without proxies.",
        "Two Envoy+: one in the network of each task, with mutual TLS between them.",
        f"{len(times['call'])} changes; each host is asked every {POLL_SECONDS * 1000:.0f} ms.",
    ]
    return report


def _app(cores: str) -> str:
    def service(host: str, **http: object) -> dict[str, object]:
        return {
            "image": IMAGE,
            "command": "nginx -e stderr -c /etc/nginx.conf",
            "entrypoint": ["taskset", f"{sum(1 << int(core) for core in cores.split(',')):x}"],
            "deploy": {"placement": {"constraints": [f"node.hostname == {host}"]}},
            "x-fairway": {"http": {"port": BACKEND_PORT, **http}},
        }

    services = {
        "near": service("host-1", routes=[HOST_NAME, {"hosts": SECURE_NAME, "tls": "cluster"}]),
        "caller": service("host-1", mesh=True),
        "mesh": service("host-2", mesh=True),
        "plain": service("host-2"),
    }
    return json.dumps({"name": "ingress", "services": services})


def _use_one_thread(side: FairwaySide) -> None:
    for host in side.lab.hosts():
        with (side.lab.paths.host_state(host) / "etc/fairwayd.toml").open("a") as file:
            file.write("\n[proxy]\nthreads = 1\n")
    side.restart_daemons()


def _envoy_pids(lab: Lab, host: str) -> list[int]:
    if not (pids := programs_beside(lab.process_ids(host)["fairwayd"], PROXY_PROGRAM)):
        raise LabError(f"no proxy runs on {host}")
    return pids


def _pin(targets: Iterable[LoadTarget], cores: Sequence[int]) -> None:
    for pid in (pid for target in targets for pid in target.pids):
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with contextlib.suppress(ProcessLookupError):
                os.sched_setaffinity(int(thread.name), cores)


@contextlib.contextmanager
def _proxies(side: FairwaySide, host: LoadTarget, peers: Sequence[str], folder: Path) -> Iterator[LoadTargets]:
    targets: LoadTargets = {}

    def add(name: str, pids: Sequence[int], ports: Mapping[str, int]) -> None:
        for protocol, port in ports.items():
            targets[protocol, name] = LoadTarget(host.network, host.address, port, pids, protocol)
            wait(targets[protocol, name].answers, f"{name} answers {protocol}")

    add("fairway", _envoy_pids(side.lab, "host-1"), {PLAIN: HTTP_PORT, HTTPS: HTTPS_PORT, HTTP2: HTTPS_PORT})
    backend = next(task.address for task in side.tasks("ingress") if task.service == "near")
    nsenter = ["nsenter", f"--net={host_network(side.lab, 'host-1')}"]
    write_certificate(folder)
    with contextlib.ExitStack() as stack:
        for port, name in enumerate(peers, start=8081):
            log = folder / f"{name}.log"
            process = stack.enter_context(running([*nsenter, *peer_command(name, port, backend, folder)], log))
            tls_ports = dict.fromkeys((HTTPS, HTTP2) if name in WITH_TLS else (), port + TLS_PORT_OFFSET)
            try:
                add(name, [process.pid], {PLAIN: port, **tls_ports})
            except LabError as error:
                raise LabError(f"{error}: {log.read_text(errors='replace')[-500:]}") from None
        yield dict(sorted(targets.items(), key=lambda item: item[0][0]))  # keeps compared proxies adjacent


@contextlib.contextmanager
def _mesh_targets(side: FairwaySide, with_sidecars: bool, folder: Path) -> Iterator[LoadTargets]:
    lab = side.lab
    tasks = {task.service: task for task in side.tasks("ingress")}
    network = task_network(lab, "host-1", tasks["caller"])
    pids = {"plain": [], "mesh": _envoy_pids(lab, "host-1") + _envoy_pids(lab, "host-2")}
    targets = {(MESH, name): LoadTarget(network, tasks[name].vip, BACKEND_PORT, pids[name]) for name in pids}
    with contextlib.ExitStack() as stack:
        if with_sidecars:
            networks = network, task_network(lab, "host-2", tasks["plain"])
            sidecars = [
                stack.enter_context(running(["nsenter", f"--net={place}", *command], folder / f"{place.name}.log")).pid
                for place, command in zip(networks, sidecar_commands(tasks["plain"].address, folder), strict=True)
            ]
            targets[MESH, SIDECARS] = LoadTarget(network, "127.0.0.1", SIDECAR_PORT, sidecars)
        wait(lambda: all(target.answers() for target in targets.values()), "tasks reach each other")
        yield targets


def _measure_in_turns(targets: LoadTargets, cores: str) -> RunFigures:
    results: RunFigures = {key: [] for key in targets}
    for key, target in targets.items():
        figures(" ".join(key), target, WARM_UP_SECONDS, cores)
    for run in range(RUNS):
        for key, target in targets.items():
            results[key].append(figures(" ".join(key), target, SECONDS, cores))
        print(f"{len(targets)} ways: run {run + 1} of {RUNS} is done", file=sys.stderr, flush=True)
    return results


def _load_rows(results: RunFigures) -> Iterator[Row]:
    for title, peers in ((PLAIN, list(NAMES)), (HTTPS, WITH_TLS), (HTTP2, WITH_TLS), (MESH, ["plain", SIDECARS])):
        fairway_name = "mesh" if title == MESH else "fairway"
        for figure, (label, unit) in FIGURES.items():
            for peer in peers:
                fairway_values, peer_values = (
                    [run[figure] for run in results.get((title, proxy), ())] for proxy in (fairway_name, peer)
                )
                ratio_min = RATE_SHARES_MIN.get(peer, 0) if figure == "rate" else 0
                yield _row(f"{title}: {label}", unit, fairway_values, NAMES.get(peer, peer), peer_values, ratio_min)


def _upload_row(rates: Mapping[str, list[float]]) -> Row:
    label = f"HTTP/2: upload of {UPLOAD_BYTES >> 20} MiB at {ROUND_TRIP_MS} ms"
    return _row(label, "MB/s", rates["2"], "with HTTP/1.1", rates["1.1"], UPLOAD_SHARE_MIN)


def _row(
    label: str, unit: str, fairway_values: list[float], peer: str, peer_values: list[float], ratio_min: float
) -> Row:
    """Returns a row, which has no target if `ratio_min` is 0.

    Each run is compared with the peer's adjacent run, because the machine's speed drifts.
    """
    ratios = [
        fairway_value / peer_value
        for fairway_value, peer_value in zip(fairway_values, peer_values, strict=False)
        if peer_value
    ]
    ratio = statistics.median(ratios) if ratios else None
    met = ratio >= ratio_min if ratio_min and ratio is not None else None
    return Row(
        label, unit, fairway_values, peer, peer_values, "", ratio, f"at least {ratio_min}" if ratio_min else "", met
    )


def _change_rows(times: Mapping[str, list[float]]) -> Iterator[Row]:
    for start, values in times.items():
        label = f"{ROUTES} routes: {start} to effect"
        p99 = sorted(values)[math.ceil(len(values) * 0.99) - 1]
        bar = f"under {CHANGE_MS_MAX}" if start == "call" else ""
        met = p99 < CHANGE_MS_MAX if bar else None
        yield Row(f"{label}, p50", "ms", [statistics.median(values)], "", [], "", None)
        yield Row(f"{label}, p99", "ms", [p99], "", [], "", None, bar, met)
