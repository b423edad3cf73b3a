"""Builds the mounts, device rules and masked paths of an OCI specification. Does no I/O."""

from __future__ import annotations

import posixpath
from pathlib import Path
from typing import Any

from proto.rules.container_rules import PROPAGATIONS, tmpfs_option_problem
from runtime.errors import InvalidRequest
from runtime.model import BindMount, TmpfsMount

SHM = "/dev/shm"  # noqa: S108 the same path in the container and on the host
SHM_SIZE_BYTES = 64 * 1024 * 1024
TMPFS_MODE = 0o1777
INIT_TARGET = "/sbin/docker-init"

# Paths in /proc and /sys that expose or affect the host.
MASKED_PATHS = [
    "/proc/acpi",
    "/proc/asound",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/sys/devices/virtual/powercap",
    "/sys/firmware",
]
READ_ONLY_PATHS = ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"]

# (major, minor) of null, zero, full, random, urandom, tty, console, ptmx and any pty; see the kernel's devices.txt. The
# container may also create, but not open, any device file.
_DEVICES: tuple[tuple[int, int | None], ...] = (
    (1, 3),
    (1, 5),
    (1, 7),
    (1, 8),
    (1, 9),
    (5, 0),
    (5, 1),
    (5, 2),
    (136, None),
)


ALL_DEVICES: list[dict[str, Any]] = [{"allow": True, "access": "rwm"}]  # the rule for a privileged container


def device_rules() -> list[dict[str, Any]]:
    """Returns the default `linux.resources.devices`, which allows only harmless devices."""
    rules: list[dict[str, Any]] = [{"allow": False, "access": "rwm"}]
    rules += [{"allow": True, "type": kind, "access": "m"} for kind in ("c", "b")]
    for major, minor in _DEVICES:
        rule: dict[str, Any] = {"allow": True, "type": "c", "major": major, "access": "rwm"}
        if minor is not None:
            rule["minor"] = minor
        rules.append(rule)
    return rules


def base_mounts(
    cgroup_version: str, shm_size_bytes: int = 0, *, privileged: bool = False, host_ipc: bool = False
) -> list[dict[str, Any]]:
    """Returns the kernel file systems that every container has.

    A `shm_size_bytes` of 0 gives /dev/shm its default size. A privileged container may write to /sys and its cgroups.
    """
    restricted = ["nosuid", "noexec", "nodev"]
    access = "rw" if privileged else "ro"
    return [
        _mount("/proc", "proc", "proc", restricted),
        _mount("/dev", "tmpfs", "tmpfs", ["nosuid", "strictatime", "mode=755", "size=65536k"]),
        _mount(
            "/dev/pts",
            "devpts",
            "devpts",
            ["nosuid", "noexec", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"],
        ),
        _mount("/sys", "sysfs", "sysfs", [*restricted, access]),
        _mount("/sys/fs/cgroup", "cgroup", "cgroup", [*restricted, access, *_cgroup_options(cgroup_version)]),
        _mount("/dev/mqueue", "mqueue", "mqueue", restricted),
        _mount(SHM, "bind", SHM, ["rbind", "rprivate", *restricted])
        if host_ipc
        else _mount(SHM, "tmpfs", "shm", [*restricted, "mode=1777", f"size={shm_size_bytes or SHM_SIZE_BYTES}"]),
    ]


def task_mounts(
    mounts: tuple[BindMount | TmpfsMount, ...],
    files: tuple[BindMount, ...],
    init: Path | None,
    recursive_read_only: bool = False,
) -> list[dict[str, Any]]:
    """Returns the requested mounts with parents first, then single files, then the init program.

    `recursive_read_only` says whether the kernel can make submounts read-only. Raises InvalidRequest if a target is
    relative, is the root or appears twice.
    """
    seen: set[str] = set()
    entries = []
    for mount in sorted(mounts, key=lambda mount: clean_target(mount.target).count("/")):
        target = clean_target(mount.target)
        if target in seen:
            raise InvalidRequest(f"two mounts have the target {target}")
        seen.add(target)
        if isinstance(mount, TmpfsMount):
            entries.append(_tmpfs(mount, target))
        else:
            entries.append(_bind(mount.source, target, mount.read_only, mount.propagation))
            entries[-1]["options"] += mount.flags
            if mount.read_only and recursive_read_only:
                entries[-1]["options"].append("rro")
    entries += [
        _bind(file.source, clean_target(file.target), file.read_only)
        for file in files
        if clean_target(file.target) not in seen
    ]
    if init is not None:
        entries.append(_bind(init, INIT_TARGET, read_only=True))
    return entries


def clean_target(target: str) -> str:
    """Normalises a mount target. Raises InvalidRequest if it is relative or the root."""
    cleaned = posixpath.normpath("/" + target.lstrip("/"))
    if not target.startswith("/") or cleaned == "/":
        raise InvalidRequest(f"mount target {target!r}: it must be an absolute path below /")
    return cleaned


def _cgroup_options(version: str) -> list[str]:
    return ["relatime"] if version == "v1" else []


def root_propagation(mounts: tuple[BindMount | TmpfsMount, ...]) -> str:
    """Returns the `linux.rootfsPropagation` that shared or slave mounts need, or "" for the default."""
    propagations = {mount.propagation.removeprefix("r") for mount in mounts if isinstance(mount, BindMount)}
    return next((f"r{kind}" for kind in ("shared", "slave") if kind in propagations), "")


def _tmpfs(mount: TmpfsMount, target: str) -> dict[str, Any]:
    for problem in filter(None, map(tmpfs_option_problem, mount.options)):
        raise InvalidRequest(f"mount {target}: {problem}")
    options = [
        "nosuid",
        "noexec",
        "nodev",
        *([f"size={mount.size_bytes}"] if mount.size_bytes else []),  # else the kernel's default, as in Docker
        f"mode={mount.mode or TMPFS_MODE:o}",
        *mount.options,
    ]
    return _mount(target, "tmpfs", "tmpfs", [*options, *(["ro"] if mount.read_only else [])])


def _bind(source: Path, target: str, read_only: bool, propagation: str = "") -> dict[str, Any]:
    if propagation and propagation not in PROPAGATIONS:
        raise InvalidRequest(f"mount {target}: there is no propagation {propagation!r}")
    return _mount(target, "bind", str(source), ["rbind", propagation or "rprivate", "ro" if read_only else "rw"])


def _mount(target: str, kind: str, source: str, options: list[str]) -> dict[str, Any]:
    return {"destination": target, "type": kind, "source": source, "options": options}
