"""Compares maintenance of three hosts with 30 services against Docker Swarm with scripted `docker node update`.

A "side" is a system under test.
"""

from __future__ import annotations

import contextlib
import json
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass

from bench.dockerd import Dockerd
from bench.fairway_side import IMAGE, FairwaySide
from bench.size import sized  # sized(a, b) is a in a real run, and b in a smoke test
from bench.table import Report, Row, quotient
from lab import switch
from lab.images import base_root
from lab.layout import LabError, host_address
from lab.oci_archive import RootFilesystem
from lab.processes import kill_and_wait

HOSTS = ("host-1", "host-2", "host-3")
CLIENT_HOST = "host-4"
SERVICES = [f"web{number}" for number in range(sized(30, 2))]
SERVER = ["httpd", "-f", "-p", "8000", "-h", "/www"]
REQUEST = "timeout 2 wget -qO- http://$name:8000/ 2>/dev/null || echo failed"
CLIENT = ["sh", "-c", f"while :; do for name in {' '.join(SERVICES)}; do ({REQUEST}) & sleep 0.05; done; done"]
ACTION_SECONDS = 2
RUNS = sized(3, 1)
WAIT_SECONDS_MAX = 300.0


@dataclass(frozen=True)
class Side:
    """Controls Fairway or Swarm. `maintain` drains each host in turn. `answers` lists "ok" or "failed" per request."""

    maintain: Callable[[], None]
    answers: Callable[[], list[str]]


@contextlib.contextmanager
def fairway(root: RootFilesystem) -> Iterator[Side]:
    def service(command: list[str], operator: str) -> dict[str, object]:
        placement = {"constraints": [f"node.hostname {operator} {CLIENT_HOST}"]}
        return {"image": IMAGE, "command": command, "stop_grace_period": "0s", "deploy": {"placement": placement}}

    with FairwaySide(root, len(HOSTS) + 1) as side:

        def maintain() -> None:
            side.fairway("maintenance", "run", "--hosts", ",".join(HOSTS), "--command", f"sleep {ACTION_SECONDS}")
            side.fairway("rebalance", "--stop")  # Swarm does not rebalance

        services = {name: service(SERVER, "!=") for name in SERVICES} | {"client": service(CLIENT, "==")}
        side.deploy("site", json.dumps({"name": "site", "services": services}).replace("$", "$$"))
        yield Side(maintain, lambda: [line.split()[-1] for line in side.fairway("logs", "site/client").splitlines()])


@contextlib.contextmanager
def swarm(root: RootFilesystem) -> Iterator[Side]:
    with contextlib.ExitStack() as stack:
        hosts = _swarm_hosts(stack, root)
        manager = hosts[HOSTS[0]]
        client_host = hosts[CLIENT_HOST]
        manager.docker("network", "create", "--driver", "overlay", "site")
        common_options = [
            "--detach",
            "--no-resolve-image",
            "--network",
            "site",
            "--endpoint-mode",
            "dnsrr",
            "--stop-grace-period",
            "0s",
        ]
        for name, operator, command in (*((name, "!=", SERVER) for name in SERVICES), ("client", "==", CLIENT)):
            service_options = ("--name", name, "--constraint", f"node.hostname{operator}{CLIENT_HOST}")
            manager.docker(
                "service", "create", *common_options, *service_options, "--update-order", "start-first", IMAGE, *command
            )

        def wait_moved(drained_host: str) -> None:
            def has_moved() -> bool:
                counts = {name: len(host.get("/containers/json")) for name, host in hosts.items()}
                return not counts.get(drained_host) and sum(counts.values()) == len(SERVICES) + 1

            _wait(has_moved, "Swarm's tasks run")

        def maintain() -> None:
            for name in reversed(HOSTS):
                manager.docker("node", "update", "--availability", "drain", name)
                wait_moved(name)
                time.sleep(ACTION_SECONDS)
                manager.docker("node", "update", "--availability", "active", name)

        wait_moved("")
        yield Side(maintain, lambda: client_host.docker("logs", client_host.get("/containers/json")[0]["Id"]).split())


def _swarm_hosts(stack: contextlib.ExitStack, root: RootFilesystem) -> dict[str, Dockerd]:
    """Starts three managers and a worker."""
    hub = switch.make_switch()
    hosts = dict[str, Dockerd]()
    stack.callback(kill_and_wait, hub)
    for number, name in enumerate((*HOSTS, CLIENT_HOST), 1):
        host = hosts[name] = stack.enter_context(Dockerd(name))
        switch.connect(hub, host.first_process, name, host_address(number))
        (host.folder / "rootfs.tar").write_bytes(root.layer())
        host.docker("import", str(host.folder / "rootfs.tar"), IMAGE)
        if number == 1:
            host.docker("swarm", "init", "--advertise-addr", host_address(1))
        else:
            token = hosts[HOSTS[0]].docker("swarm", "join-token", "-q", "manager" if name in HOSTS else "worker")
            host.docker("swarm", "join", "--token", token.strip(), host_address(1))
    return hosts


def _wait(condition: Callable[[], bool], description: str) -> None:
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while not condition():
        if time.monotonic() > deadline:
            raise LabError(f"waited {WAIT_SECONDS_MAX:.0f} s in vain until {description}")
        time.sleep(0.25)


def _one_run(side: Side) -> tuple[float, list[str]]:
    """Returns one run's seconds, and the answers from its start until all services answer again."""

    def wait_served() -> None:
        answer_count = len(side.answers())
        expected = ["ok"] * 2 * len(SERVICES)
        _wait(lambda: side.answers()[answer_count:][-len(expected) :] == expected, "all services answer")

    wait_served()
    first_index = len(side.answers())
    started_s = time.monotonic()
    side.maintain()
    seconds = time.monotonic() - started_s
    wait_served()
    return seconds, side.answers()[first_index:]


def measure(sides: Sequence[str]) -> Report:
    """Measures one side after the other, because each needs the whole machine."""
    root = base_root()
    root.add_text("www/index.html", "ok\n")
    seconds: dict[str, list[float]] = {"fairway": [], "swarm": []}
    failure_counts: dict[str, list[float]] = {"fairway": [], "swarm": []}
    for name, start_side in (("swarm", swarm), ("fairway", fairway)):
        if name not in sides:
            continue
        with start_side(root) as side:
            for _ in range(RUNS):
                elapsed_s, answers = _one_run(side)
                seconds[name].append(elapsed_s)
                failure_counts[name].append(answers.count("failed"))
                print(
                    f"{name}: {elapsed_s:.1f} s, {failure_counts[name][-1]} of {len(answers)} failed",
                    file=sys.stderr,
                    flush=True,
                )
    report = Report("maintenance", f"Maintenance of 3 hosts with {len(SERVICES)} services, medians of {RUNS} runs")
    ratio = quotient(seconds["swarm"], seconds["fairway"])
    is_fast_enough = ratio >= 1 if ratio is not None else None
    has_no_failures = not any(failure_counts["fairway"]) if failure_counts["fairway"] else None
    report.rows += [
        Row(
            "all hosts",
            "s",
            seconds["fairway"],
            "swarm",
            seconds["swarm"],
            "swarm / fairway",
            ratio,
            "at least 1",
            is_fast_enough,
        ),
        Row(
            "failed requests",
            "",
            failure_counts["fairway"],
            "swarm",
            failure_counts["swarm"],
            "",
            None,
            "0 in every run",
            has_no_failures,
        ),
    ]
    report.notes.append(
        f"Each service has one task. The action takes {ACTION_SECONDS} s, no reboot. A task on a fourth host asks\n"
        "the services by name in turn, up to 20 times a second. Swarm: Debian's docker.io, an overlay network,\n"
        "dnsrr (virtual addresses need IPVS), start-first, offline images. Grace period 0 s on both sides."
    )
    return report
