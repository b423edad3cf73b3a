"""Reads host-wide kernel counters: proc_stat(5), proc_meminfo(5), proc_net(5) and admin-guide/iostats.rst."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from daemon.node.config.sections import Config
from daemon.node.host.facts import Disk
from runtime.cgroups import kernel_text
from runtime.inside.usage import Pressure, Traffic, host_pressure, interfaces_of

CPU_MODES = ("user", "nice", "system", "idle", "iowait", "irq", "softirq", "steal")
_SECTOR_BYTES = 512  # /proc/diskstats uses this size, whatever the device's sector size is


class DeviceCounters(NamedTuple):
    """Holds the I/O counters of a block device."""

    reads: int = 0
    read_bytes: int = 0
    writes: int = 0
    written_bytes: int = 0
    busy_s: float = 0.0


@dataclass(frozen=True, slots=True)
class HostCounters:
    """Holds the host's totals since boot and its current usage."""

    cores: int
    cpu_s: Mapping[str, float]  # of all cores together, by CPU_MODES
    memory_bytes: int
    memory_available_bytes: int
    # The file systems that Fairway writes to; the caller of `read_host` fills in those that do not hang.
    disks: Sequence[Disk] = ()
    swap_bytes: int = 0
    swap_used_bytes: int = 0
    load: tuple[float, ...] = (0.0, 0.0, 0.0)  # over 1, 5 and 15 minutes
    boot_unix_s: int = 0
    oom_kills: int = 0  # processes that the kernel killed for lack of memory, tasks or not
    interfaces: Mapping[str, Traffic] = field(default_factory=dict)
    devices: Mapping[str, DeviceCounters] = field(default_factory=dict)
    pressure: Pressure | None = None

    @property
    def busy_s(self) -> float:
        return sum(seconds for mode, seconds in self.cpu_s.items() if mode not in ("idle", "iowait"))


def read_host(config: Config) -> HostCounters:
    """Reads the host's counters. Blocks."""
    stat = kernel_text("/proc/stat")
    ticks = stat.partition("\n")[0].split()[1:]
    ticks_per_s = os.sysconf("SC_CLK_TCK")
    memory = kernel_text("/proc/meminfo")
    total, available, swap, swap_free = (
        1024 * _number_after(memory, f"{name}:") for name in ("MemTotal", "MemAvailable", "SwapTotal", "SwapFree")
    )
    return HostCounters(
        cores=stat.count("\ncpu"),
        cpu_s={mode: int(count) / ticks_per_s for mode, count in zip(CPU_MODES, ticks, strict=False)},
        memory_bytes=total,
        memory_available_bytes=available,
        swap_bytes=swap,
        swap_used_bytes=swap - swap_free,
        load=os.getloadavg(),
        boot_unix_s=_number_after(stat, "btime "),
        oom_kills=_number_after(kernel_text("/proc/vmstat"), "oom_kill "),
        interfaces=dict(uplinks(kernel_text("/proc/self/net/dev"), config.network.interface_prefix)),
        devices=dict(block_devices(kernel_text("/proc/diskstats"))),
        pressure=host_pressure(),
    )


def uplinks(text: str, own_prefix: str) -> Iterator[tuple[str, Traffic]]:
    """Yields the traffic of each interface, except loopback and those of containers.

    Container interfaces are short-lived, and their external traffic is also counted on another interface.
    """
    container_prefixes = (own_prefix, "veth", "docker", "br-", "cali", "cni")
    return (
        (name, counters)
        for name, counters in interfaces_of(text)
        if name != "lo" and not name.startswith(container_prefixes)
    )


def block_devices(text: str, folder: Path = Path("/sys/block")) -> Iterator[tuple[str, DeviceCounters]]:
    """Yields the counters of whole disks. Partitions, loop, RAID and mapper devices would count bytes twice."""
    for fields in map(str.split, text.splitlines()):
        if len(fields) < 13 or fields[2].startswith("loop"):
            continue
        if (folder / fields[2].replace("/", "!") / "device").exists():
            reads, read_sectors, writes, written_sectors, busy_ms = (int(fields[index]) for index in (3, 5, 7, 9, 12))
            yield (
                fields[2],
                DeviceCounters(
                    reads, read_sectors * _SECTOR_BYTES, writes, written_sectors * _SECTOR_BYTES, busy_ms / 1000
                ),
            )


def _number_after(text: str, start: str) -> int:
    """Returns the first number on the line that begins with `start`, or 0."""
    fields = f"\n{text}".partition(f"\n{start}")[2].partition("\n")[0].split()
    return int(fields[0]) if fields and fields[0].isdecimal() else 0
