"""Reads a container's resource usage from its cgroups and network namespace.

Sources: the kernel's Documentation/admin-guide/cgroup-v2.rst, accounting/psi.rst, scheduler/sched-bwc.rst and
cgroup-v1/{cpuacct,memory,pids,blkio-controller}.rst; proc_pid_net(5) for the interfaces' counters.

`Groups` locates the cgroups of containers. A `Read` returns the text of one cgroup file, given the file's name.
"""

from __future__ import annotations

import time
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from typing import NamedTuple

import trio

from proto.hands_pb2 import TaskUsage
from runtime.cgroups import Groups, Read, kernel_text
from runtime.runtime import Runtime

UNLIMITED_BYTES_MIN = 1 << 60  # cgroup v1 reports no limit as a number near 2^63


class Traffic(NamedTuple):
    """Holds the counters of network interfaces."""

    received_bytes: int = 0
    received_packets: int = 0
    received_errors: int = 0
    received_drops: int = 0
    sent_bytes: int = 0
    sent_packets: int = 0
    sent_errors: int = 0
    sent_drops: int = 0


class Pressure(NamedTuple):
    """Holds the seconds for which at least one process waited for each resource."""

    cpu: float
    memory: float
    io: float


@dataclass(frozen=True, slots=True)
class Counters:
    """Holds a container's cumulative and current usage. A limit of 0 means unlimited."""

    cpu_s: float = 0.0
    cpu_periods: int = 0  # scheduler periods in which it was runnable; counted only with a CPU limit
    throttled_periods: int = 0
    throttled_s: float = 0.0
    memory_bytes: int = 0  # the working set: usage without inactive file pages
    memory_unreclaimable_bytes: int = 0  # usage without the file cache that the kernel can drop; includes tmpfs
    memory_anonymous_bytes: int = 0
    memory_cache_bytes: int = 0
    memory_limit_bytes: int = 0
    oom_kills: int = 0  # of any of its processes
    processes: int = 0  # including threads
    read_bytes: int = 0
    written_bytes: int = 0
    network: Traffic | None = None  # None if unknown or not requested
    pressure: Pressure | None = None  # None if the kernel does not measure it


async def usage_of(runtime: Runtime, container_ids: Collection[str]) -> list[TaskUsage]:
    """Returns the usage of those containers that are running. Raises RuntimeFailure."""
    running = [
        container
        for container in await runtime.list()
        if container.id in container_ids and container.state == "running"
    ]
    groups = runtime.cgroups
    return await trio.to_thread.run_sync(
        lambda: [read_usage(groups, container.id, container.pid) for container in running]
    )


def read_usage(groups: Groups, container_id: str, process_id: int) -> TaskUsage:
    """Returns the usage of the container whose main process is `process_id`. Unknown values are 0."""
    counters = read_counters(groups, container_id, process_id) or Counters()
    network = counters.network or Traffic()
    return TaskUsage(
        task_id=container_id,
        sampled_ns=time.monotonic_ns(),
        cpu_ns=round(counters.cpu_s * 1e9),
        memory_bytes=counters.memory_bytes,
        memory_limit_bytes=counters.memory_limit_bytes,
        processes=counters.processes,
        received_bytes=network.received_bytes,
        sent_bytes=network.sent_bytes,
        read_bytes=counters.read_bytes,
        written_bytes=counters.written_bytes,
    )


def read_counters(groups: Groups, container_id: str, process_id: int) -> Counters | None:
    """Reads the counters, omitting the network if `process_id` is 0.

    Returns None if the cgroups are gone or vanish during the read, because a counter must never fall to 0.
    """
    read = groups.reader(container_id)
    v2 = groups.host.version == "v2"
    cpu = read("cpu.stat")
    memory = read("memory.stat")
    limit = _number(read("memory.max" if v2 else "memory.limit_in_bytes"))
    read_bytes, written_bytes = _disk_v2(read) if v2 else _disk_v1(read)
    interfaces = dict(interfaces_of(groups.interfaces(process_id))) if process_id else {}
    external_traffic = [traffic for name, traffic in interfaces.items() if name != "lo"]
    working_set = _working_set(read, memory, v2)
    counters = Counters(
        cpu_s=(_stat_value(cpu, "usage_usec") * 1000 if v2 else _number(read("cpuacct.usage"))) / 1e9,
        cpu_periods=_stat_value(cpu, "nr_periods"),
        throttled_periods=_stat_value(cpu, "nr_throttled"),
        throttled_s=_stat_value(cpu, "throttled_usec") / 1e6 if v2 else _stat_value(cpu, "throttled_time") / 1e9,
        memory_bytes=working_set,
        memory_unreclaimable_bytes=max(
            working_set - _stat_value(memory, "active_file" if v2 else "total_active_file"), 0
        ),
        memory_anonymous_bytes=_stat_value(memory, "anon" if v2 else "total_rss"),
        memory_cache_bytes=_stat_value(memory, "file" if v2 else "total_cache"),
        memory_limit_bytes=limit if limit < UNLIMITED_BYTES_MIN else 0,
        oom_kills=_stat_value(read("memory.events" if v2 else "memory.oom_control"), "oom_kill"),
        read_bytes=read_bytes,
        written_bytes=written_bytes,
        network=Traffic(*map(sum, zip(*external_traffic, strict=True))) if interfaces else None,
        pressure=pressure_of(read("cpu.pressure"), read("memory.pressure"), read("io.pressure")),
        processes=_number(read("pids.current")),
    )
    return counters if counters.cpu_s and memory and read("cpu.stat" if v2 else "cpuacct.usage") else None


def cpu_ns(groups: Groups, container_id: str) -> int:
    """Returns the container's cumulative CPU time, or 0 if unknown."""
    read = groups.reader(container_id)
    if groups.host.version == "v2":
        return _stat_value(read("cpu.stat"), "usage_usec") * 1000
    return _number(read("cpuacct.usage"))


def memory_bytes(groups: Groups, container_id: str) -> int:
    """Returns memory usage without inactive file pages, which the kernel can drop at once, or 0 if unknown."""
    read = groups.reader(container_id)
    return _working_set(read, read("memory.stat"), groups.host.version == "v2")


def interfaces_of(text: str) -> Iterator[tuple[str, Traffic]]:
    """Parses /proc/PID/net/dev."""
    for line in text.splitlines()[2:]:
        name, _, numbers = line.rpartition(":")
        fields = numbers.split()
        if len(fields) >= 12:
            yield name.strip(), Traffic(*map(int, fields[:4] + fields[8:12]))


def pressure_of(cpu: str, memory: str, io: str) -> Pressure | None:
    """Parses three pressure files, each of which begins with "some ... total=MICROSECONDS"."""
    totals = [text.partition("\n")[0].partition("total=")[2] for text in (cpu, memory, io)]
    return Pressure(*(int(total) / 1e6 for total in totals)) if all(map(str.isdigit, totals)) else None


def host_pressure() -> Pressure | None:
    return pressure_of(*(kernel_text(f"/proc/pressure/{name}") for name in Pressure._fields))


def _working_set(read: Read, statistics: str, v2: bool) -> int:
    usage_file, inactive_field = (
        ("memory.current", "inactive_file") if v2 else ("memory.usage_in_bytes", "total_inactive_file")
    )
    return max(_number(read(usage_file)) - _stat_value(statistics, inactive_field), 0)


def _disk_v2(read: Read) -> tuple[int, int]:
    pairs = [word.partition("=") for word in read("io.stat").split()]
    read_bytes, written_bytes = (
        sum(int(n) for key, _, n in pairs if key == direction) for direction in ("rbytes", "wbytes")
    )
    return read_bytes, written_bytes


def _disk_v1(read: Read) -> tuple[int, int]:
    text = read("blkio.throttle.io_service_bytes_recursive") or read("blkio.throttle.io_service_bytes")
    rows = [fields for fields in map(str.split, text.splitlines()) if len(fields) == 3]
    read_bytes, written_bytes = (
        sum(int(n) for _, kind, n in rows if kind == direction) for direction in ("Read", "Write")
    )
    return read_bytes, written_bytes


def _stat_value(text: str, name: str) -> int:
    """Returns a value from lines of the form NAME NUMBER."""
    return _number(f"\n{text}".partition(f"\n{name} ")[2].partition("\n")[0])


def _number(text: str) -> int:
    """Parses a number, treating "max" and empty text as 0."""
    word = text.strip()
    return int(word) if word.isdigit() else 0
