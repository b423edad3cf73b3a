"""Builds the CPU and memory settings of `linux.resources`. Does no I/O.

Format: https://github.com/opencontainers/runtime-spec/blob/v1.0.2/config-linux.md#control-groups

`resources` holds a container's limits and reservations, and `shares` its other kernel settings: CPU shares, CPU period,
cpuset and swap.
"""

from __future__ import annotations

import math

from proto import objects_pb2
from proto.rules.container_rules import CPU_SHARES_MAX, CPU_SHARES_MIN, cores_of, cores_problem
from runtime.cgroups import CgroupHost
from runtime.errors import InvalidRequest

CPU_PERIOD_US = 100_000
CPU_QUOTA_US_MIN = 1_000
SHARES_PER_CORE = 1024
SHARES_DEFAULT = 1024  # the kernel's default with cgroup v1
WEIGHT_DEFAULT = 100  # the kernel's default with cgroup v2
WEIGHT_MAX = 10_000
MEMORY_BYTES_MIN = 6 * 1024 * 1024  # runc itself cannot start with less


def cpu(resources: objects_pb2.Resources, shares: objects_pb2.KernelShares, host: CgroupHost) -> dict[str, int | str]:
    """Builds the `cpu` section. Raises InvalidRequest if the host lacks the cores."""
    section: dict[str, int | str] = {}
    if resources.cpu_limit_millis > 0:
        period_us = shares.cpu_period_us or CPU_PERIOD_US
        section |= {"period": period_us, "quota": max(CPU_QUOTA_US_MIN, resources.cpu_limit_millis * period_us // 1000)}
    if (share_count := _cpu_shares(resources, shares)) != SHARES_DEFAULT:
        section["shares"] = share_count
    if shares.cpus:
        if problem := cores_problem(shares.cpus):
            raise InvalidRequest(f"cpuset: {problem}")
        if "cpuset" not in host.controllers:
            raise InvalidRequest(f"cpuset {shares.cpus}: this host has no control groups for cores")
        if missing := sorted(cores_of(shares.cpus) - cores_of(host.cores)) if host.cores else []:
            raise InvalidRequest(f"cpuset {shares.cpus}: this host has no core {missing[0]}; it has {host.cores}")
        section["cpus"] = shares.cpus
    return section


def unified(resources: objects_pb2.Resources, shares: objects_pb2.KernelShares, host: CgroupHost) -> dict[str, str]:
    """Builds the `unified` section, which sets cgroup v2 files directly.

    The weight is set here because crun and runc before 1.3.2 turn the default of 1,024 shares into a weight of 39,
    while a container without shares has 100.
    """
    share_count = _cpu_shares(resources, shares)
    if host.version != "v2" or share_count == SHARES_DEFAULT:
        return {}
    return {"cpu.weight": str(min(math.ceil(share_count * WEIGHT_DEFAULT / SHARES_DEFAULT), WEIGHT_MAX))}


def _cpu_shares(resources: objects_pb2.Resources, shares: objects_pb2.KernelShares) -> int:
    """Returns `cpu_shares` if set, or else the default plus the reservation.

    Adding the reservation to the default means that a reservation never gives less CPU, tasks without a reservation do
    not starve, and `cpu_shares` stays relative to 1,024 as in Docker.
    """
    reserved = max(resources.cpu_reserved_millis, 0) * SHARES_PER_CORE // 1000
    return min(max(shares.cpu_shares or SHARES_DEFAULT + reserved, CPU_SHARES_MIN), CPU_SHARES_MAX)


def memory(resources: objects_pb2.Resources, shares: objects_pb2.KernelShares, host: CgroupHost) -> dict[str, int]:
    """Builds the `memory` section. Raises InvalidRequest if limits conflict or are too small."""
    limit = resources.memory_limit_bytes
    reserved = resources.memory_reserved_bytes
    if 0 < limit < MEMORY_BYTES_MIN:
        raise InvalidRequest(f"memory limit of {limit} bytes: at least {MEMORY_BYTES_MIN} are needed to start")
    if 0 < limit < reserved:
        raise InvalidRequest(f"memory: {reserved} bytes are reserved, above the limit of {limit}")
    section: dict[str, int] = {}
    if limit > 0:
        section["limit"] = limit
        if host.swap_accounting:
            # This limits memory plus swap, so by default the container cannot swap.
            section["swap"] = -1 if shares.swap_bytes < 0 else limit + shares.swap_bytes
    if reserved > 0:
        section["reservation"] = reserved
    return section
