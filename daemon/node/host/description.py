"""What this host is and what its tasks may reserve, as the cluster sees it."""

from __future__ import annotations

import functools
import importlib.metadata
import os
import platform
import socket
from pathlib import Path

from daemon.node.config.sections import Config
from net import features as network_features
from net.overlay.host_addresses import host_addresses
from proto import objects_pb2 as objects
from proto.rules.levels import FEATURE_LEVEL
from runtime.containerd.runtimes import installed

MEMORY_RESERVE_BYTES_MAX = 256 << 20  # for the kernel, containerd and fairwayd, which are no tasks
MEMORY_RESERVE_FRACTION = 1 / 20

_ROOT = Path("/")
_OS_RELEASE_FILES = ("etc/os-release", "usr/lib/os-release")  # os-release(5): in this order
# uname's words to GOARCH's, which the OCI image specification uses.
_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64", "armv7l": "arm", "i686": "386"}


def describe_host(config: Config, root: Path = _ROOT) -> objects.NodeDescription:
    """The description now. [resources] of the configuration overrides what the host has.

    `root` is where /proc, /sys and /etc are looked for. What cannot be read is left empty (or 0).
    """
    cpu_millis, memory_bytes = capacity(config, len(os.sched_getaffinity(0)) * 1000, reservable_memory_bytes(root))
    return objects.NodeDescription(
        hostname=socket.gethostname(),
        operating_system=operating_system(root),
        kernel=platform.release(),
        architecture=architecture(platform.machine()),
        fairway_version=fairway_version(),
        cpu_millis=cpu_millis,
        memory_bytes=memory_bytes,
        lacks=network_features.lacking(config.network.host_network_allowed),
        runtimes=installed(config.containerd.runtimes),
        permissions=own_permissions(config),
        cgroup_version=cgroup_version(root),
        feature_level=FEATURE_LEVEL,
        addresses=host_addresses(config.network.interface_prefix),
    )


def own_permissions(config: Config) -> objects.HostPermissions:
    """What tasks may ask of this host by its configuration."""
    return objects.HostPermissions(
        mounts=config.storage.allowed_bind_mounts,
        devices=config.resources.allowed_devices,
        host_network=config.network.host_network_allowed,
    )


def capacity(config: Config, cpu_millis: int, memory_bytes: int) -> tuple[int, int]:
    """The CPU and memory that tasks may reserve on a host that has so much."""
    resources = config.resources
    return (
        (resources.cpu_millis or cpu_millis) * resources.cpu_percent // 100,
        (resources.memory_bytes or memory_bytes) * resources.memory_percent // 100,
    )


def architecture(machine: str) -> str:
    """uname's machine in OCI words; what is not known stays as it is."""
    return _ARCHITECTURES.get(machine, machine)


def operating_system(root: Path = _ROOT) -> str:
    """PRETTY_NAME of os-release(5), else "Linux"."""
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
    """MemTotal of proc_meminfo(5) less a twentieth, at most 256 MiB, for what is no task; 0 if unknown."""
    try:
        lines = (root / "proc/meminfo").read_text().splitlines()
    except OSError:
        return 0
    for line in lines:
        words = line.split()
        if len(words) >= 2 and words[0] == "MemTotal:" and words[1].isdecimal():
            total_bytes = int(words[1]) * 1024
            return total_bytes - min(MEMORY_RESERVE_BYTES_MAX, round(total_bytes * MEMORY_RESERVE_FRACTION))
    return 0


def cgroup_version(root: Path = _ROOT) -> str:
    """ "v2" where the one hierarchy at /sys/fs/cgroup has controllers (cgroups(7)), else "v1": also where a
    v2 hierarchy without controllers stands beside v1."""
    try:
        controllers = (root / "sys/fs/cgroup/cgroup.controllers").read_text()
    except OSError:
        return "v1"
    return "v2" if controllers.split() else "v1"


@functools.cache
def fairway_version() -> str:
    """Of the installed distribution; "unknown" where it runs from a folder that was never installed."""
    try:
        return importlib.metadata.version("fairway")
    except importlib.metadata.PackageNotFoundError:
        return "unknown"
