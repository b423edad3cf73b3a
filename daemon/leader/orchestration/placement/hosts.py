"""The cluster's hosts as columns of numbers: one row a host, in the order of their names. Pure.

A question about all hosts is then a few operations on arrays, and a placement changes one row. NumPy is loaded with
this file, so it is imported where a plan is made: hosts that do not lead never pay for it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Sequence
from itertools import chain
from typing import Any, TypeVar

import numpy as np
from numpy.typing import NDArray

from daemon.leader.orchestration.placement.devices import DeviceStock, Offer, offer_of
from daemon.leader.orchestration.placement.host_table import HostTable
from daemon.state.constraints import Constraint, values_of
from daemon.state.leases import HostPort, clash, task_addresses
from proto import objects_pb2 as objects

Numbers = NDArray[np.int64]
Flags = NDArray[np.bool_]
Parts = NDArray[np.float64]
V = TypeVar("V", bound=Hashable)

LOAD_PARTS = 1_000_000  # a load is told from another by so many parts of a host


class Hosts:
    """What each host has and how much of it is taken. Counts every task that has not ended, reservations exactly.

    All columns have one entry a host: `cpu_millis` and `cpu_free_millis` in thousandths of a core, `memory_bytes` and
    `memory_free_bytes`, `addresses_free` for tasks, ended ones that are not gone included, `task_count`. Free amounts
    are below zero where a host has become smaller than what runs on it."""

    def __init__(self, table: HostTable) -> None:
        self._table = table
        self.nodes, self.index = table.nodes, table.index
        self.count = len(self.nodes)
        self.cpu_millis = self.amounts("CPU", lambda node: node.description.cpu_millis)
        self.memory_bytes = self.amounts("memory", lambda node: node.description.memory_bytes)
        self.addresses_free = self.amounts("addresses", task_addresses).copy()
        self.cpu_free_millis = self.cpu_millis.copy()
        self.memory_free_bytes = self.memory_bytes.copy()
        self.task_count = self.zeros()
        self.devices = DeviceStock(table.once("devices", self._offers))
        self._cpu_divisor = np.maximum(self.cpu_millis, 1)
        self._memory_divisor = np.maximum(self.memory_bytes, 1)
        self._ports: dict[tuple[str, int], dict[HostPort, Counter[int]]] = {}  # with how often each row has it

    def zeros(self) -> Numbers:
        return np.zeros(self.count, dtype=np.int64)

    def take(self, rows: int | slice, cpu_millis: Any, memory_bytes: Any, addresses: Any, tasks: Any) -> None:
        """Counts so much more as taken on one row; or on several, from arrays."""
        self.cpu_free_millis[rows] -= cpu_millis
        self.memory_free_bytes[rows] -= memory_bytes
        self.addresses_free[rows] -= addresses
        self.task_count[rows] += tasks

    def add(self, host: int, cpu_millis: int, memory_bytes: int, ports: Iterable[HostPort]) -> None:
        """A task on that row."""
        self.take(host, cpu_millis, memory_bytes, 1, 1)
        self.add_ports(host, ports)

    def add_ports(self, host: int, ports: Iterable[HostPort]) -> None:
        for port in ports:
            self._ports.setdefault(port[:2], {}).setdefault(port, Counter())[host] += 1

    def remove(self, host: int, cpu_millis: int, memory_bytes: int, ports: Iterable[HostPort]) -> None:
        """The reverse of `add`."""
        self.take(host, -cpu_millis, -memory_bytes, -1, -1)
        for port in ports:
            rows = self._ports[port[:2]][port]
            rows[host] -= 1
            if not rows[host]:
                del rows[host]

    def has_port(self, host: int, port: HostPort) -> bool:
        """Whether a task on that row publishes it, or one that clashes."""
        return self.count_port(host, port) > 0

    def count_port(self, host: int, port: HostPort) -> int:
        """Ports of tasks on that row that are it, or clash with it."""
        return sum(rows[host] for rows in self._clashing(port))

    def hosts_with(self, port: HostPort) -> list[int]:
        """Rows where it is taken."""
        return list(chain.from_iterable(self._clashing(port)))

    def load(self, hosts: Numbers, cpu_millis: int, memory_bytes: int) -> Numbers:
        """Of those rows, with another task that reserves so much: the reserved part of the scarcer of CPU and memory,
        in millionths."""
        cpu, memory = self._reserved(hosts, cpu_millis, memory_bytes)
        load: Numbers = np.rint(np.maximum(cpu, memory) * LOAD_PARTS).astype(np.int64)
        return load

    def fullness(self, hosts: Numbers) -> Numbers:
        """Of those rows: the reserved parts of CPU and memory together, in millionths."""
        cpu, memory = self._reserved(hosts, 0, 0)
        return np.rint((cpu + memory) * LOAD_PARTS).astype(np.int64)

    def load_at(self, host: int, cpu_millis: int, memory_bytes: int) -> int:
        """As `load`, of one row."""
        return round(max(self._reserved_at(host, cpu_millis, memory_bytes)) * LOAD_PARTS)

    def fullness_at(self, host: int) -> int:
        """As `fullness`, of one row."""
        return round(sum(self._reserved_at(host, 0, 0)) * LOAD_PARTS)

    def amounts(self, key: str, of: Callable[[objects.Node], int]) -> Numbers:
        """A number of each host; see `HostTable.values`. Never alter it."""
        return self._table.once(key, lambda: self._numbers(self._table.values(key, of)))

    def column(self, key: Hashable, of: Callable[[objects.Node], V]) -> tuple[Numbers, Sequence[V]]:
        """A property of hosts as small numbers, and what each number stands for; see `HostTable.values`."""

        def make() -> tuple[Numbers, Sequence[V]]:
            numbers: dict[V, int] = {}
            column = self._numbers(numbers.setdefault(each, len(numbers)) for each in self._table.values(key, of))
            return column, list(numbers)

        return self._table.once(key, make)

    def accepting(self, constraint: Constraint) -> Flags:
        """By host: whether the constraint allows it. Never alter it."""

        def make() -> Flags:
            column, values = self.column(constraint.key, lambda node: values_of(constraint.key, node))
            return np.array([constraint.accepts(one) for one in values], dtype=np.bool_)[column]

        return self._table.once(constraint, make)

    def without(self, image: objects.Image) -> Numbers | None:
        """By host: 1 where it lacks the image; None where no host is known to have it, or all are. Never alter it."""

        def make() -> tuple[objects.Image, Numbers | None]:  # the image is kept, so that no other gets its identity
            absent = np.ones(self.count, dtype=np.int64)
            absent[[self.index[each] for each in image.node_ids if each in self.index]] = 0
            return image, absent if 0 < absent.sum() < self.count else None

        return self._table.once(("image", id(image)), make)[1] if image.node_ids else None

    def groups(self, keys: tuple[str, ...]) -> tuple[Numbers, int]:
        """Hosts with the same values of all `keys` (of constraints) have the same number; and how many there are."""
        column, values = self.column(keys, lambda node: tuple(values_of(key, node) for key in keys))
        return column, len(values)

    def rows_like(self, keys: tuple[str, ...], host: int) -> Numbers:
        """All hosts of that host's group, itself included."""
        column, count = self.groups(keys)

        def make() -> list[Numbers]:
            return np.split(np.argsort(column, kind="stable"), np.cumsum(np.bincount(column, minlength=count))[:-1])

        rows: Numbers = self._table.once(("rows", keys), make)[column[host]]
        return rows

    def names(self, flags: Flags, count_max: int) -> list[str]:
        """Of the first of the hosts that are flagged."""
        return [self.nodes[host].meta.name for host in np.flatnonzero(flags)[:count_max]]

    def _reserved(self, hosts: Numbers, cpu_millis: int, memory_bytes: int) -> tuple[Parts, Parts]:
        cpu = (self.cpu_millis[hosts] - self.cpu_free_millis[hosts] + cpu_millis) / self._cpu_divisor[hosts]
        memory = (self.memory_bytes[hosts] - self.memory_free_bytes[hosts] + memory_bytes) / self._memory_divisor[hosts]
        return cpu, memory

    def _reserved_at(self, host: int, cpu_millis: int, memory_bytes: int) -> tuple[float, float]:
        cpu = self.cpu_millis.item(host) - self.cpu_free_millis.item(host) + cpu_millis
        memory = self.memory_bytes.item(host) - self.memory_free_bytes.item(host) + memory_bytes
        return cpu / self._cpu_divisor.item(host), memory / self._memory_divisor.item(host)

    def _clashing(self, port: HostPort) -> list[Counter[int]]:
        return [rows for taken, rows in self._ports.get(port[:2], {}).items() if clash(port, taken)]

    def _offers(self) -> dict[int, Offer]:
        return {row: offer for row, offer in enumerate(self._table.values("devices", offer_of)) if offer[0]}

    def _numbers(self, values: Iterable[int]) -> Numbers:
        return np.fromiter(values, dtype=np.int64, count=self.count)


def table_of(rows: Sequence[Sequence[int]], width: int) -> Numbers:
    return np.array(rows, dtype=np.int64).reshape(-1, width)


class ServiceTasks:
    """Where the wanted tasks of one service are, and where it failed lately."""

    def __init__(self, hosts: Hosts) -> None:
        self._hosts = hosts
        self.log: list[int] = []  # the host of each task, in the order in which they came
        self.by_host = hosts.zeros()
        self.slots_by_host = hosts.zeros()  # two tasks of a slot, one replacing the other, are one
        self.failures: Numbers | None = None
        self._by_group: dict[tuple[str, ...], Numbers] = {}
        self._hosts_of_slot: dict[int, list[int]] = {}

    def add(self, slot: int, host: int) -> None:
        self.log.append(host)
        self.by_host[host] += 1
        rows = self._hosts_of_slot.setdefault(slot, [])
        if host not in rows:
            self.slots_by_host[host] += 1
        rows.append(host)
        for keys, counts in self._by_group.items():
            counts[self._hosts.groups(keys)[0][host]] += 1

    def add_all(self, places: Sequence[tuple[int, int]]) -> None:
        """As `add` for each slot and host, and far quicker."""
        if not places:
            return
        hosts, of_new_slots = [host for _, host in places], []
        for slot, host in places:
            rows = self._hosts_of_slot.setdefault(slot, [])
            if host not in rows:
                of_new_slots.append(host)
            rows.append(host)
        self.log += hosts
        np.add.at(self.by_host, hosts, 1)
        np.add.at(self.slots_by_host, of_new_slots, 1)
        for keys, counts in self._by_group.items():
            np.add.at(counts, self._hosts.groups(keys)[0][hosts], 1)

    def move(self, slot: int, source: int, target: int) -> None:
        """A task of that slot is on another host from now on."""
        rows = self._hosts_of_slot[slot]
        rows.remove(source)
        self.slots_by_host[source] -= source not in rows
        self.slots_by_host[target] += target not in rows
        rows.append(target)
        self.log[self.log.index(source)] = target
        self.by_host[source] -= 1
        self.by_host[target] += 1
        for keys, counts in self._by_group.items():
            counts[self._hosts.groups(keys)[0][source]] -= 1
            counts[self._hosts.groups(keys)[0][target]] += 1

    def remove_last(self, slot: int) -> None:
        """Takes back the last `add`, which was of that slot."""
        host = self.log.pop()
        self.by_host[host] -= 1
        rows = self._hosts_of_slot[slot]
        rows.remove(host)
        if host not in rows:
            self.slots_by_host[host] -= 1
        if not rows:
            del self._hosts_of_slot[slot]
        for keys, counts in self._by_group.items():
            counts[self._hosts.groups(keys)[0][host]] -= 1

    def add_failure(self, host: int) -> None:
        if self.failures is None:
            self.failures = self._hosts.zeros()
        self.failures[host] += 1

    def by_group(self, keys: tuple[str, ...]) -> Numbers:
        """Tasks by group of hosts."""
        known = self._by_group.get(keys)
        if known is None:
            groups, count = self._hosts.groups(keys)
            known = np.bincount(groups, weights=self.by_host, minlength=count).astype(np.int64)
            self._by_group[keys] = known
        return known

    def has_slot(self, slot: int) -> bool:
        """Whether one of its tasks is that slot's."""
        return slot in self._hosts_of_slot

    def other_slots_by_host(self, slot: int) -> Numbers:
        """Slots besides this one that have a task there."""
        rows = self._hosts_of_slot.get(slot)
        if not rows:
            return self.slots_by_host
        counts = self.slots_by_host.copy()
        counts[rows] -= 1  # once, where a host is named twice
        return counts

    def others_by_group(self, slot: int, keys: tuple[str, ...]) -> Numbers:
        """Tasks by group of hosts, without those of this slot."""
        counts = self.by_group(keys)
        rows = self._hosts_of_slot.get(slot)
        if not rows:
            return counts
        counts = counts.copy()
        np.subtract.at(counts, self._hosts.groups(keys)[0][rows], 1)
        return counts
