"""Checks that the host has the programs and kernel features that containers need."""

from __future__ import annotations

import functools
import logging
import platform
import re
import resource
import shutil
import socket
import struct
import subprocess
from contextlib import suppress
from pathlib import Path

import trio

from proto.rules.container_rules import ULIMITS
from runtime import cgroups as cgroup
from runtime.oci import capabilities, user_namespaces

log = logging.getLogger(__name__)

CONTAINERD_VERSION_MIN = (1, 6)
RUNC_VERSION_MIN = (1, 1)
APPARMOR = "AppArmor"
USER_NAMESPACES = "user namespaces"
PROGRAM_TIMEOUT_S = 10
_ENABLE_MEMORY = (
    ": add cgroup_enable=memory to the kernel's command line (on Raspberry Pi OS, in /boot/firmware/cmdline.txt) "
    "and reboot"
)


async def check(containerd_version: str = "") -> list[str]:
    """Returns a message for each missing requirement.

    Without `containerd_version`, it asks the installed program for its version.
    """
    return await trio.to_thread.run_sync(_check, containerd_version)


def bounding_capabilities() -> tuple[str, ...]:
    """Returns this process's capability bounding set."""
    for line in Path("/proc/self/status").read_text().splitlines():
        if line.startswith("CapBnd:"):
            return capabilities.from_mask(int(line.split()[1], 16))
    return capabilities.ALL


def has_recursive_read_only() -> bool:
    """Returns whether the kernel has recursive read-only mounts (mount_setattr(2), Linux 5.12)."""
    match = re.match(r"(\d+)\.(\d+)", platform.release())
    return match is not None and tuple(map(int, match.groups())) >= (5, 12)


def has_seccomp() -> bool:
    """Returns whether the kernel can filter system calls (CONFIG_SECCOMP_FILTER)."""
    return Path("/proc/sys/kernel/seccomp/actions_avail").exists()


def oom_score_adj_min() -> int:
    """Returns the lowest oom_score_adj for containers. Lowering the inherited one needs CAP_SYS_RESOURCE."""
    if "CAP_SYS_RESOURCE" in bounding_capabilities():
        return 0
    return max(int(Path("/proc/self/oom_score_adj").read_text()), 0)


def ulimits_max(containerd_socket: Path) -> dict[str, int]:
    """Returns the highest hard limits that containers can get, by their Compose names.

    fs.nr_open caps open files. If the host is itself a container, containerd's limits cap everything.
    """
    limits = {"nofile": int(Path("/proc/sys/fs/nr_open").read_text())}
    if _can_raise_limits():
        return limits
    for process_id in {0, _listening_process(containerd_socket)}:
        for name in ULIMITS:
            with suppress(AttributeError, OSError):  # Python lacks some limits; containerd may have ended
                hard_limit = resource.prlimit(process_id, getattr(resource, f"RLIMIT_{name.upper()}"))[1]
                if hard_limit != resource.RLIM_INFINITY:
                    limits[name] = min(hard_limit, limits.get(name, hard_limit))
    return limits


def _can_raise_limits() -> bool:
    """Checks for CAP_SYS_RESOURCE, which counts only in the initial user namespace (getrlimit(2))."""
    id_map = Path("/proc/self/uid_map")
    in_initial_namespace = not id_map.exists() or id_map.read_text().split() == ["0", "0", str(2**32 - 1)]
    return in_initial_namespace and "CAP_SYS_RESOURCE" in bounding_capabilities()


def _listening_process(path: Path) -> int:
    """Returns the PID that listens on a Unix socket, or 0 if unknown."""
    with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as connection:
        connection.connect(str(path))
        credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, struct.calcsize("iII"))
        return int(struct.unpack("iII", credentials)[0])
    return 0


def has_apparmor() -> bool:
    """Returns whether AppArmor is built into the kernel and enabled."""
    try:
        return Path("/sys/module/apparmor/parameters/enabled").read_text().strip() == "Y"
    except OSError:
        return False


@functools.lru_cache(maxsize=1)
def missing_optional_features(user_ids_first: int, images: Path) -> tuple[str, ...]:
    """Returns the optional features that this host lacks.

    Blocks on the first call. `user_ids_first` is the first host ID that is reserved for user namespaces. `images` is a
    folder on the file system that holds images and volumes.
    """
    missing_features = [] if has_apparmor() else [APPARMOR]
    if problem := user_namespaces.check(user_ids_first, images):
        log.info("containers cannot have user namespaces here: %s", problem)
        missing_features.append(USER_NAMESPACES)
    return tuple(missing_features)


def missing_controllers() -> list[str]:
    """Returns a message for each missing cgroup controller."""
    try:
        host = cgroup.detect()
    except OSError as error:
        return [f"control groups are not mounted at {cgroup.CGROUP_FOLDER}: {error.strerror}"]
    return [
        f"the control group controller {name} is not available (cgroup {host.version})"
        + (_ENABLE_MEMORY if name == "memory" else "")
        for name in cgroup.NEEDED_CONTROLLERS
        if name not in host.controllers
    ]


def _check(containerd_version: str) -> list[str]:
    problems = []
    if "overlay" not in Path("/proc/filesystems").read_text():
        problems.append("the kernel has no overlay file system: load it (modprobe overlay)")
    if not has_seccomp():
        problems.append("the kernel cannot filter system calls (CONFIG_SECCOMP_FILTER)")
    problems += missing_controllers()
    problems += _check_program("containerd", CONTAINERD_VERSION_MIN, containerd_version)
    problems += _check_program("runc", RUNC_VERSION_MIN)
    problems += _check_program("containerd-shim-runc-v2", None)
    return problems


def _check_program(name: str, version_min: tuple[int, int] | None, known_version: str = "") -> list[str]:
    if shutil.which(name) is None and not known_version:
        return [f"the program {name} is not installed"]
    if version_min is None:
        return []
    try:
        text = known_version or _command_output([name, "--version"])
    except (OSError, subprocess.SubprocessError) as error:
        return [f"the program {name} does not run: {error}"]
    match = re.search(r"(\d+)\.(\d+)", text)
    if match is None or (int(match[1]), int(match[2])) < version_min:
        required_version = ".".join(str(number) for number in version_min)
        return [f"{name} is {text.splitlines()[0] if text else 'of an unknown version'}; {required_version} is needed"]
    return []


def _command_output(command: list[str]) -> str:
    result = subprocess.run(command, capture_output=True, text=True, timeout=PROGRAM_TIMEOUT_S, check=True)
    return result.stdout
