"""Defines usage samples, and computes the rates between two of them. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from daemon.node.host.counters import DeviceCounters, HostCounters
from runtime.inside.usage import Counters, Traffic


class Slot(NamedTuple):
    """Identifies a replica across task replacements. Two tasks share a slot during some updates."""

    tenant: str
    app: str
    service: str
    slot: int


class Rates(NamedTuple):
    """Holds the averages since the previous sample."""

    cpu_cores: float = 0.0
    received_bytes_per_s: float = 0.0
    sent_bytes_per_s: float = 0.0
    read_bytes_per_s: float = 0.0
    written_bytes_per_s: float = 0.0
    throttled_ratio: float = 0.0  # the fraction of a task's CPU periods in which it was throttled


@dataclass(frozen=True, slots=True)
class TaskSample:
    task_id: str
    service_id: str
    slot: Slot
    started_unix_ms: int
    cpu_limit_cores: float  # 0: none
    counters: Counters
    rates: Rates | None  # None in the daemon's first sample of a task that has run for a while
    processes_max: int = 0  # 0: no limit


@dataclass(frozen=True, slots=True)
class VolumeSample:
    """Describes a mounted volume with its own file system. A plain folder counts towards one of the host's disks."""

    volume_id: str
    tenant: str
    app: str
    name: str
    size_bytes: int  # used and free together, as df(1) counts
    used_bytes: int
    inodes: int  # 0: the file system does not count them
    free_inodes: int
    read_only: bool = False

    @property
    def free_bytes(self) -> int:
        return self.size_bytes - self.used_bytes


@dataclass(frozen=True, slots=True)
class UsageSample:
    unix_ms: int
    monotonic_s: float
    host: HostCounters
    host_rates: Rates | None  # None in the first sample
    tasks: Sequence[TaskSample] = ()  # the running tasks
    volumes: Sequence[VolumeSample] = ()
    # Events since the previous sample, including those of tasks that were never sampled:
    oom_kills: Mapping[Slot, int] = field(default_factory=dict)  # processes killed, whether or not the task went on
    restarts: Mapping[Slot, int] = field(default_factory=dict)  # unrequested exits, except of successful jobs


def task_rates(before: Counters, after: Counters, seconds: float) -> Rates:
    old = before.network or after.network or Traffic()
    new = after.network or Traffic()
    amounts = (
        after.cpu_s - before.cpu_s,
        new.received_bytes - old.received_bytes,
        new.sent_bytes - old.sent_bytes,
        after.read_bytes - before.read_bytes,
        after.written_bytes - before.written_bytes,
    )
    periods = after.cpu_periods - before.cpu_periods
    throttled = after.throttled_periods - before.throttled_periods
    rates = Rates(*(max(amount, 0) / seconds for amount in amounts))
    return rates._replace(throttled_ratio=throttled / periods) if periods > 0 else rates


def host_rates(before: HostCounters, after: HostCounters, seconds: float) -> Rates:
    amounts = (
        max(after.busy_s - before.busy_s, 0),
        *_growth(before.interfaces, after.interfaces, ("received_bytes", "sent_bytes")),
        *_growth(before.devices, after.devices, ("read_bytes", "written_bytes")),
    )
    return Rates(*(amount / seconds for amount in amounts))


def _growth(
    before: Mapping[str, Traffic | DeviceCounters], after: Mapping[str, Traffic | DeviceCounters], names: Iterable[str]
) -> list[int]:
    """Sums the growth of each named counter over the devices that are in both samples."""
    common_devices = before.keys() & after.keys()
    return [
        sum(max(getattr(after[key], name) - getattr(before[key], name), 0) for key in common_devices) for name in names
    ]
