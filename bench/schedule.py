"""Measures the scheduler's speed and quality in simulation: 10,000 tasks on 1,000 hosts, and 50,000 on 5,000.

The hosts have three sizes and lie in ten zones. Each service has 50 tasks, with one of four resource demands. The
services fall into four equal groups: constrained by a label, spread over racks, anti-affine to themselves, and affine
to another service.

The benchmark times a whole pass over an empty cluster, in CPU time of its one thread: indexing the hosts, and placing
every task. It is compared with the figures that SwarmKit (1,000 nodes) and Nomad (five servers) published for their own
schedulers, on other machines. A "bar" is a result's target.
"""

from __future__ import annotations

import gc
import random
import resource
import statistics
import time
from collections.abc import Sequence
from dataclasses import dataclass

from bench.size import sized  # sized(a, b) is a in a real run, and b in a smoke test
from bench.table import Report, Row
from daemon.leader.orchestration.placement.scheduler import Candidate, Scheduler
from proto import objects_pb2 as objects

GIB = 1 << 30
SWARMKIT_PER_S = 5_500.0
NOMAD_PER_S = 3_750.0
BAR_PER_S = 10_000.0  # Fairway's target
RUNS = sized(3, 1)
SIZES = sized([(1_000, 10_000), (5_000, 50_000)], [(100, 1_000)])  # hosts and tasks
TASKS_OF_SERVICE = 50
ZONES = 10
RACKS_OF_ZONE = 10
HOST_SIZES = ((8_000, 32 * GIB), (16_000, 64 * GIB), (32_000, 96 * GIB))  # thousandths of a core, bytes
DEMANDS = ((750, 3 * GIB), (1_500, 6 * GIB), (2_500, 3 * GIB), (750, 9 * GIB))
MEDIAN_CPU_MILLIS = 1_125
MEDIAN_MEMORY_BYTES = 4 * GIB + GIB // 2
IMAGE = objects.Image(manifest_digest="sha256:a", architecture="amd64")


@dataclass(frozen=True)
class Outcome:
    """Holds the speed and the quality of one pass.

    `load` is each host's reserved share of CPU or memory, whichever is higher. `stranded` is the share of free
    resources on hosts where the other resource is too scarce for a median task. `zone_gap_max` is the largest
    difference between two zones' task counts for one service that is not constrained by a label.
    """

    seconds: float
    placed: int
    load: list[float]
    stranded: float
    zone_gap_max: int
    reserved: float  # share of all memory that is reserved


def measure(_sides: Sequence[str]) -> Report:
    """Runs the benchmark silently, in about ten seconds."""
    report = Report("schedule", "Placements in simulation: constraints, spread, affinity")
    for hosts, tasks in SIZES:
        outcomes = [run(hosts, tasks) for _ in range(RUNS)]
        rates = [outcome.placed / outcome.seconds for outcome in outcomes]
        last = outcomes[-1]
        size = f"{tasks:,} tasks on {hosts:,} hosts"
        for peer, per_s, bar in (("SwarmKit", SWARMKIT_PER_S, BAR_PER_S), ("Nomad", NOMAD_PER_S, 0.0)):
            rate = statistics.median(rates)
            bar_text = f"at least {bar:,.0f}/s" if bar and hosts == 1_000 else ""
            met = rate >= bar if bar_text else None
            report.rows.append(
                Row(
                    size,
                    "placements/s",
                    rates,
                    f"{peer}, published",
                    [per_s],
                    "Fairway / it",
                    rate / per_s,
                    bar_text,
                    met,
                )
            )
        load = last.load
        report.notes.append(
            f"{size}: {last.placed:,} placed, {last.reserved:.0%} of the memory reserved; load of a host "
            f"{statistics.mean(load):.3f} with a standard deviation of {statistics.pstdev(load):.3f} "
            f"({min(load):.3f}..{max(load):.3f}); {last.stranded:.1%} of what is free is stranded; zones of one "
            f"service differ by {last.zone_gap_max} at most; peak memory of the process, tasks included, "
            f"{resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024:.0f} MB"
        )
    return report


def run(host_count: int, task_count: int) -> Outcome:
    """Runs one pass. The placements are deterministic."""
    rng = random.Random(1)
    nodes = [_node(number, rng) for number in range(host_count)]
    tasks = [_task(number) for number in range(task_count)]
    gc.collect()
    started_s = time.process_time()
    scheduler = Scheduler(nodes, [])
    assigned_nodes = [scheduler.place(Candidate(task, IMAGE)).node for task in tasks]
    seconds = time.process_time() - started_s
    placed = [(task, node) for task, node in zip(tasks, assigned_nodes, strict=True) if node is not None]
    free_cpu = {node.meta.id: node.description.cpu_millis for node in nodes}
    free_memory = {node.meta.id: node.description.memory_bytes for node in nodes}
    for task, node in placed:
        free_cpu[node.meta.id] -= task.spec.resources.cpu_reserved_millis
        free_memory[node.meta.id] -= task.spec.resources.memory_reserved_bytes
    assert min(free_cpu.values()) >= 0 and min(free_memory.values()) >= 0
    total_cpu = sum(node.description.cpu_millis for node in nodes)
    total_memory = sum(node.description.memory_bytes for node in nodes)
    load = [
        1
        - min(
            free_cpu[node.meta.id] / node.description.cpu_millis,
            free_memory[node.meta.id] / node.description.memory_bytes,
        )
        for node in nodes
    ]
    stranded = [
        node_id
        for node_id in free_cpu
        if free_cpu[node_id] < MEDIAN_CPU_MILLIS or free_memory[node_id] < MEDIAN_MEMORY_BYTES
    ]
    stranded_shares = (
        sum(free_cpu[node_id] for node_id in stranded) / total_cpu,
        sum(free_memory[node_id] for node_id in stranded) / total_memory,
    )
    free_shares = (sum(free_cpu.values()) / total_cpu, sum(free_memory.values()) / total_memory)
    return Outcome(
        seconds,
        len(placed),
        load,
        sum(stranded_shares) / max(sum(free_shares), 1e-9),
        _zone_gap_max(placed),
        1 - sum(free_memory.values()) / total_memory,
    )


def _zone_gap_max(placed: Sequence[tuple[objects.Task, objects.Node]]) -> int:
    counts: dict[str, dict[str, int]] = {}
    for task, node in placed:
        if int(task.service_id) % 4 in (1, 2):  # spread or anti-affine, so nothing else affects the zones
            zones = counts.setdefault(task.service_id, dict.fromkeys(map(str, range(ZONES)), 0))
            zones[node.meta.labels["zone"]] += 1
    return max((max(zones.values()) - min(zones.values()) for zones in counts.values()), default=0)


def _node(number: int, rng: random.Random) -> objects.Node:
    cpu_millis, memory_bytes = rng.choice(HOST_SIZES)
    zone = number % ZONES
    labels = {
        "zone": str(zone),
        "rack": f"{zone}-{number // ZONES % RACKS_OF_ZONE}",
        "disk": "ssd" if rng.random() < 0.5 else "hdd",
    }
    return objects.Node(
        meta=objects.Meta(id=f"node{number}", name=f"host-{number:05d}", labels=labels),
        availability=objects.AVAILABILITY_ACTIVE,
        state=objects.NODE_STATE_READY,
        network=objects.NodeNetwork(block="10.112.1.0/24"),
        description=objects.NodeDescription(architecture="amd64", cpu_millis=cpu_millis, memory_bytes=memory_bytes),
    )


def _task(number: int) -> objects.Task:
    service, slot = divmod(number, TASKS_OF_SERVICE)
    cpu_millis, memory_bytes = DEMANDS[service // 4 % len(DEMANDS)]
    spec = objects.ServiceSpec(
        resources=objects.Resources(cpu_reserved_millis=cpu_millis, memory_reserved_bytes=memory_bytes)
    )
    kind = service % 4
    if kind == 0:
        spec.constraints.append("node.labels.disk == ssd")
    elif kind == 1:
        spec.placement.spread_over.extend(["node.labels.zone", "node.labels.rack"])
    elif kind == 2:
        spec.placement.affinities.add(service=f"service{service}", anti=True, required=True)
    else:
        spec.placement.affinities.add(service=f"service{service - 1}", same="node.labels.rack")
    return objects.Task(
        meta=objects.Meta(id=f"task{number}", name=f"service{service}.{slot + 1}"),
        app="bench",
        service_id=str(service),
        service=f"service{service}",
        slot=slot + 1,
        desired=objects.DESIRED_STATE_RUNNING,
        spec=spec,
    )
