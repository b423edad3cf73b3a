"""Describes this host to the cluster, including the resources that tasks may reserve."""

from __future__ import annotations

import os
import platform
import socket
from pathlib import Path

from daemon.node.config.sections import Config
from daemon.node.host.own_build import installed_digest, own_build
from net import features as network_features
from net.overlay.host_addresses import host_addresses
from proto import objects_pb2 as objects
from proto.rules.levels import FEATURE_LEVEL
from runtime.containerd.runtimes import installed_runtimes

MEMORY_RESERVE_BYTES_MAX = 256 << 20  # for the kernel, containerd and fairwayd
MEMORY_RESERVE_FRACTION = 1 / 20
BUILD_FEATURES = (
    objects.BUILD_FEATURE_PROMOTION,
    objects.BUILD_FEATURE_TOKEN_OVERLAP,
    objects.BUILD_FEATURE_BACKUP_QUOTA,
    objects.BUILD_FEATURE_WHEELS,
    objects.BUILD_FEATURE_LARGE_PACKAGES,
)

_ROOT = Path("/")
_OS_RELEASE_FILES = ("etc/os-release", "usr/lib/os-release")  # os-release(5): in this order
# Maps uname's names to GOARCH's, which the OCI image specification uses.
_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64", "armv7l": "arm", "i686": "386"}


def describe_host(config: Config, root: Path = _ROOT) -> objects.NodeDescription:
    """Returns the host's current description. [resources] in the configuration overrides the detected capacity.

    /proc, /sys and /etc are read below `root`. Unreadable values are left empty or 0.
    """
    cpu_millis, memory_bytes = capacity(config, len(os.sched_getaffinity(0)) * 1000, reservable_memory_bytes(root))
    return objects.NodeDescription(
        hostname=socket.gethostname(),
        operating_system=operating_system(root),
        kernel=platform.release(),
        architecture=architecture(platform.machine()),
        fairway_version=fairway_version(),
        fairway_build=installed_digest(config.host.state_folder, root),
        cpu_millis=cpu_millis,
        memory_bytes=memory_bytes,
        machine_cpu_millis=(os.cpu_count() or 0) * 1000,
        machine_memory_bytes=total_memory_bytes(root),
        # The optional network features that this kernel does not have.
        lacks=network_features.missing_optional_features(config.network.host_network_allowed),
        runtimes=installed_runtimes(config.containerd.runtimes),
        permissions=own_permissions(config),
        cgroup_version=cgroup_version(root),
        feature_level=FEATURE_LEVEL,
        build_features=BUILD_FEATURES,
        addresses=host_addresses(config.network.interface_prefix),
    )


def own_permissions(config: Config) -> objects.HostPermissions:
    """Returns the host access that the configuration grants to tasks."""
    return objects.HostPermissions(
        mounts=config.storage.allowed_bind_mounts,
        devices=config.resources.allowed_devices,
        host_network=config.network.host_network_allowed,
    )


def capacity(config: Config, cpu_millis: int, memory_bytes: int) -> tuple[int, int]:
    """Returns the CPU and memory that tasks may reserve, given the detected amounts."""
    resources = config.resources
    return (
        (resources.cpu_millis or cpu_millis) * resources.cpu_percent // 100,
        (resources.memory_bytes or memory_bytes) * resources.memory_percent // 100,
    )


def architecture(machine: str) -> str:
    """Converts uname's machine to the OCI architecture name. Unknown names are returned unchanged."""
    return _ARCHITECTURES.get(machine, machine)


def operating_system(root: Path = _ROOT) -> str:
    """Returns PRETTY_NAME from os-release(5), or "Linux"."""
    for name in _OS_RELEASE_FILES:
        try:
            lines = (root / name).read_text(errors="replace").splitlines()
        except OSError:
            continue
        for line in lines:
            key, _, value = line.partition("=")
            if key.strip() == "PRETTY_NAME":
                return value.strip().strip("\"'")
    return "Linux"


def reservable_memory_bytes(root: Path = _ROOT) -> int:
    """Returns the total memory minus a system reserve of 5%, at most 256 MiB. Returns 0 if unknown."""
    total_bytes = total_memory_bytes(root)
    return total_bytes - min(MEMORY_RESERVE_BYTES_MAX, round(total_bytes * MEMORY_RESERVE_FRACTION))


def total_memory_bytes(root: Path = _ROOT) -> int:
    """Returns MemTotal of proc_meminfo(5), or 0 if it is unknown."""
    try:
        lines = (root / "proc/meminfo").read_text().splitlines()
    except OSError:
        return 0
    for line in lines:
        fields = line.split()
        if len(fields) >= 2 and fields[0] == "MemTotal:" and fields[1].isdecimal():
            return int(fields[1]) * 1024
    return 0


def cgroup_version(root: Path = _ROOT) -> str:
    """Returns "v2" if the unified hierarchy at /sys/fs/cgroup has controllers (cgroups(7)), else "v1".

    A hybrid host, with a v2 hierarchy without controllers beside v1, counts as "v1".
    """
    try:
        controllers = (root / "sys/fs/cgroup/cgroup.controllers").read_text()
    except OSError:
        return "v1"
    return "v2" if controllers.split() else "v1"


def fairway_version() -> str:
    """Returns the installed distribution's version, or "unknown" when running from an uninstalled folder."""
    return own_build().version or "unknown"
