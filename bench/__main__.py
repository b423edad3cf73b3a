"""`./run bench [NAME | --all [--resume]] [--json FILE] [--bar]`: runs a benchmark beside its peers, or lists them."""

from __future__ import annotations

import argparse
import signal
import sys
from collections.abc import Callable
from pathlib import Path

from bench import (
    backup,
    balance,
    busy,
    cli,
    database,
    deploy,
    dns,
    endpoints,
    fetch,
    goals,
    host_loss,
    idle,
    logs,
    maintenance,
    overlay,
    overload,
    page,
    pull,
    recovery,
    regions,
    rollout,
    schedule,
    start,
    tenants,
)
from bench.ingress import measure as ingress
from bench.observe import measure as observe
from bench.raft import measure as raft
from bench.resilience import measure as resilience
from bench.scale import measure as scale
from bench.size import sized
from bench.table import Report
from bench.volume import measure as volume
from lab.layout import LabError

# Maps each benchmark's name to its description and the function that runs it. "Beside" means "compared with", a "peer"
# is a system that Fairway is compared with, and a "bar" is the target that a result must meet.
BENCHMARKS: dict[str, tuple[str, Callable[[list[str]], Report]]] = {
    "deploy": (
        "from `deploy` returning to N tasks running on one host, beside Docker Swarm, Nomad and bare runc",
        deploy.measure,
    ),
    "raft": ("writes, reads, failover, memory and start of consensus, beside etcd", raft.measure),
    "dns": ("queries a second and latency for local names, beside dnsmasq and unbound", dns.measure),
    "overlay": ("throughput and round trips between hosts: plain, encrypted, bare", overlay.measure),
    "balance": ("a service's VIP beside direct connections, and beside HAProxy in TCP mode", balance.measure),
    "ingress": (
        "routes beside Traefik, Caddy, HAProxy, nginx and Envoy; the mesh; how soon a change works",
        ingress.measure,
    ),
    "resilience": ("what one slow replica of three costs, beside HAProxy, Traefik and Envoy", resilience.measure),
    "endpoints": (
        "how soon a killed container is gone from every balancer; 1,000 services of 10 tasks on one host",
        endpoints.measure,
    ),
    "fetch": ("an image of 200 MB to three hosts at once, beside `ctr content fetch` on each", fetch.measure),
    "pull": ("an image of 200 MB out of a registry, beside `ctr image pull` and skopeo", pull.measure),
    "maintenance": ("three hosts with 30 services, drained in turn, beside Docker Swarm", maintenance.measure),
    "recovery": ("how long traffic fails after a power cut, a new address or damage to the network", recovery.measure),
    "host-loss": ("what clients of a route and a published port see when a host dies", host_loss.measure),
    "regions": ("a call to another region beside the bare link; the time to fail over", regions.measure),
    "rollout": ("a rolling update of ten tasks, two at a time, beside Docker Swarm and Nomad", rollout.measure),
    "schedule": (
        "placements a second, balance and memory of the scheduler, in simulation, beside published numbers",
        schedule.measure,
    ),
    "logs": ("what is kept of 50 tasks that write 1,000 lines a second while fairwayd is killed twice", logs.measure),
    "start": (
        "containers a second and memory a container through the whole system, beside bare containerd, runc and Docker",
        start.measure,
    ),
    "busy": ("CPU and memory for 50 tasks with health checks and logs, beside Docker and Nomad", busy.measure),
    "volume": ("starts with volumes; fio in a task beside the bare file system", volume.measure),
    "database": ("PostgreSQL's failover and updates; pgbench beside Patroni on the bare hosts", database.measure),
    "backup": ("a backup of a volume, beside bare restic", backup.measure),
    "tenants": ("a deploy while another tenant floods the API, beside the same deploy alone", tenants.measure),
    "observe": (f"monitoring beside its peers; parts: {', '.join(observe.PARTS)}", observe.measure),
    "scale": ("the leader's CPU for each kind of change, with 50, 250 and 1,000 simulated hosts", scale.measure),
    "overload": ("sessions and tasks of 40 and 100 workers while the voters are short of CPU", overload.measure),
    "cli": ("`fairway ps` beside importing gRPC and protobuf, `docker ps` and `nomad job allocs`", cli.measure),
    "idle": ("memory and CPU of fairwayd, idle and with 50 tasks, beside dockerd", idle.measure),
}
# A side is one of the systems that a benchmark compares: Fairway or a peer.
SIDES = (
    "fairway",
    "swarm",
    "nomad",
    "containerd",
    "runc",
    "etcd",
    "dnsmasq",
    "unbound",
    "haproxy",
    "nginx",
    "caddy",
    "traefik",
    "envoy",
)


def _parse_host_count(text: str) -> int:
    if not text.isdigit() or not 2 <= int(text) <= scale.HOSTS_MAX:
        raise argparse.ArgumentTypeError(f"give a number from 2 to {scale.HOSTS_MAX}")
    return int(text)


def main() -> int:
    parser = argparse.ArgumentParser(prog="./run bench", description=__doc__)
    parser.add_argument("name", nargs="?", choices=sorted(BENCHMARKS), metavar="NAME")
    parser.add_argument(
        "part", nargs="?", choices=list(observe.PARTS), metavar="PART", help="only this part of observe"
    )
    parser.add_argument("--all", action="store_true", help="print all goals, and write the manual's measurements")
    parser.add_argument("--resume", action="store_true", help="with --all, keep what the last such run has measured")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the result there")
    parser.add_argument("--bar", action="store_true", help="exit with 1 where a bar is missed")
    parser.add_argument("--only", choices=SIDES, action="append", help="measure these sides only; may be repeated")
    scale_group = parser.add_argument_group("scale")
    scale_group.add_argument(
        "--hosts", type=_parse_host_count, action="append", metavar="N", help="this size; may be repeated"
    )
    scale_group.add_argument("--row", choices=scale.ROWS, action="append", help="only this row; may be repeated")
    scale_group.add_argument(
        "--profile", type=Path, metavar="FOLDER", help="write a profile of the leader for each row"
    )
    arguments = parser.parse_args()
    if (arguments.hosts or arguments.row or arguments.profile) and arguments.name != "scale":
        parser.error("only scale has --hosts, --row and --profile")
    if arguments.all and (arguments.name or arguments.only):
        parser.error("--all chooses benchmarks and sides by itself: leave out NAME and --only")
    if arguments.resume and not arguments.all:
        parser.error("--resume needs --all")
    if arguments.part and arguments.name != "observe":
        parser.error("only observe has parts")
    if arguments.name is None and not arguments.all:
        for name, (text, _) in sorted(BENCHMARKS.items()):
            print(f"{name:12} {text}")
        return 0
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))  # unwinds the stack, so that cleanup runs
    try:
        if arguments.all:
            parts = goals.resumable(goals.PARTS, goals.RESULTS_FOLDER, arguments.resume)
            report = goals.measure(parts, sized(page.PATH, None))
        elif arguments.part:
            report = observe.PARTS[arguments.part]()
        elif arguments.name == "scale":
            report = scale.measure((), arguments.hosts or (), arguments.row or (), arguments.profile)
        else:
            report = BENCHMARKS[arguments.name][1](arguments.only or list(SIDES))
    except LabError as error:
        print(f"bench {arguments.name}: {error}", file=sys.stderr)
        return 2
    print(report.text())
    if arguments.json is not None:
        arguments.json.write_text(report.to_json())
    return 1 if arguments.bar and not report.bars_met() else 0


if __name__ == "__main__":
    sys.exit(main())
