"""Converts a container's ulimits, sysctls and devices to OCI format. Does no I/O.

The rules of proto/rules/container_rules.py are checked again here, regardless of who wrote the spec.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from proto import objects_pb2
from proto.rules.container_rules import OOM_SCORE_ADJ_MAX, annotation_problem, sysctl_problem, ulimit_problem
from runtime.errors import InvalidRequest
from runtime.model import Device

NO_LIMIT = (1 << 64) - 1  # RLIM_INFINITY
OPEN_FILES_DEFAULT = 1 << 20
# As users expect, a container with its own network namespace can ping and bind low ports without privileges.
SYSCTLS = {"net.ipv4.ip_unprivileged_port_start": "0", "net.ipv4.ping_group_range": "0 2147483647"}


def sysctls(spec: objects_pb2.ContainerSpec) -> dict[str, str]:
    """Builds `linux.sysctl`. Raises InvalidRequest for a setting that affects the whole host."""
    for name in spec.sysctls:
        if problem := sysctl_problem(name):
            raise InvalidRequest(f"sysctl {name}: {problem}")
    # This version of the OCI specification has no field for the domain name, so use the UTS namespace's sysctl.
    domain = {"kernel.domainname": spec.domainname} if spec.domainname else {}
    return {**({} if spec.host_network else SYSCTLS), **spec.sysctls, **domain}


def limits(spec: objects_pb2.ContainerSpec, host_limits: Mapping[str, int] | None = None) -> list[dict[str, Any]]:
    """Builds `process.rlimits`, capped at the host's limits. Raises InvalidRequest.

    The limit of open files is always set. Otherwise a container inherits containerd's, which is a billion on Debian 13,
    and programs that size tables by it or close every descriptor take gigabytes or hang.
    """
    ulimits = list(spec.ulimits)
    if all(limit.name != "nofile" for limit in ulimits):
        ulimits.append(objects_pb2.Ulimit(name="nofile", soft=OPEN_FILES_DEFAULT, hard=OPEN_FILES_DEFAULT))
    rlimits = []
    for limit in ulimits:
        if problem := ulimit_problem(limit.name, limit.soft, limit.hard):
            raise InvalidRequest(f"ulimit {limit.name}: {problem}")
        host_limit = (host_limits or {}).get(limit.name, NO_LIMIT)
        soft, hard = (min(NO_LIMIT if number == -1 else number, host_limit) for number in (limit.soft, limit.hard))
        rlimits.append({"type": f"RLIMIT_{limit.name.upper()}", "soft": soft, "hard": hard})
    return rlimits


def own_annotations(spec: objects_pb2.ContainerSpec) -> dict[str, str]:
    """Returns the spec's annotations. Raises InvalidRequest for names that the container runtime interprets."""
    for name in spec.annotations:
        if problem := annotation_problem(name):
            raise InvalidRequest(f"annotation {name}: {problem}")
    return dict(spec.annotations)


def oom_score(spec: objects_pb2.ContainerSpec, score_min: int) -> int:
    """Returns `process.oomScoreAdj`, no lower than the host allows. Raises InvalidRequest.

    It is always set. Otherwise the container inherits containerd's, which is -999 on Debian, and the OOM killer takes
    everything else on the host first.
    """
    if not 0 <= spec.oom_score_adj <= OOM_SCORE_ADJ_MAX:
        raise InvalidRequest(f"oom_score_adj {spec.oom_score_adj} is not between 0 and {OOM_SCORE_ADJ_MAX}")
    return max(spec.oom_score_adj, score_min)


def device_nodes(devices: tuple[Device, ...]) -> list[dict[str, Any]]:
    """Builds `linux.devices`."""
    return [
        {
            "path": device.target,
            "type": device.kind,
            "major": device.major,
            "minor": device.minor,
            "fileMode": device.mode,
            "uid": device.uid,
            "gid": device.gid,
        }
        for device in devices
    ]


def device_rules(devices: tuple[Device, ...]) -> list[dict[str, Any]]:
    """Returns the additional `linux.resources.devices` rules that allow these devices."""
    return [
        {
            "allow": True,
            "type": device.kind,
            "major": device.major,
            "minor": device.minor,
            "access": device.permissions,
        }
        for device in devices
    ]
