"""What the host must have so that containers run, checked and said in words."""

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
APPARMOR, USER_NAMESPACES = "AppArmor", "user namespaces"
PROGRAM_TIMEOUT_S = 10
_ENABLE_MEMORY = (
    ": add cgroup_enable=memory to the kernel's command line (on Raspberry Pi OS, in /boot/firmware/cmdline.txt) "
    "and reboot"
)


async def check(containerd_version: str = "") -> list[str]:
    """What is missing, one sentence each; empty when all is well.

    `containerd_version`: of the running one where it is known, else the installed program is asked.
    """
    return await trio.to_thread.run_sync(_check, containerd_version)


def bounding_capabilities() -> tuple[str, ...]:
    """Those that the kernel lets this process hand on."""
    for line in Path("/proc/self/status").read_text().splitlines():
        if line.startswith("CapBnd:"):
            return capabilities.from_mask(int(line.split()[1], 16))
    return capabilities.ALL


def has_recursive_read_only() -> bool:
    """Whether all that is mounted below a folder can be made read-only with it: mount_setattr(2), Linux 5.12."""
    found = re.match(r"(\d+)\.(\d+)", platform.release())
    return found is not None and tuple(map(int, found.groups())) >= (5, 12)


def has_seccomp() -> bool:
    """Whether the kernel filters system calls (CONFIG_SECCOMP_FILTER)."""
    return Path("/proc/sys/kernel/seccomp/actions_avail").exists()


def oom_score_adj_min() -> int:
    """What containers can be given at least: without CAP_SYS_RESOURCE nobody gets less than was begun with."""
    if "CAP_SYS_RESOURCE" in bounding_capabilities():
        return 0
    return max(int(Path("/proc/self/oom_score_adj").read_text()), 0)


def ulimits_max(containerd_socket: Path) -> dict[str, int]:
    """Hard limits that containers cannot exceed, by their names in Compose files. Nobody gets more open files than
    fs.nr_open. On a host that is itself a container, nobody gets more of anything than containerd has."""
    found = {"nofile": int(Path("/proc/sys/fs/nr_open").read_text())}
    if _can_raise_limits():
        return found
    for process_id in {0, _listening_process(containerd_socket)}:
        for name in ULIMITS:
            with suppress(AttributeError, OSError):  # Python lacks some limits; containerd may have ended
                hard = resource.prlimit(process_id, getattr(resource, f"RLIMIT_{name.upper()}"))[1]
                if hard != resource.RLIM_INFINITY:
                    found[name] = min(hard, found.get(name, hard))
    return found


def _can_raise_limits() -> bool:
    """The capability counts only in the first user namespace (getrlimit(2))."""
    id_map = Path("/proc/self/uid_map")
    in_first = not id_map.exists() or id_map.read_text().split() == ["0", "0", str(2**32 - 1)]
    return in_first and "CAP_SYS_RESOURCE" in bounding_capabilities()


def _listening_process(path: Path) -> int:
    """Id of the process that listens on a Unix socket; 0: not known."""
    with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as connection:
        connection.connect(str(path))
        credentials = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, struct.calcsize("iII"))
        return int(struct.unpack("iII", credentials)[0])
    return 0


def has_apparmor() -> bool:
    """Whether the kernel confines programs by profiles of AppArmor (CONFIG_SECURITY_APPARMOR, and it is on)."""
    try:
        return Path("/sys/module/apparmor/parameters/enabled").read_text().strip() == "Y"
    except OSError:
        return False


@functools.lru_cache(maxsize=1)
def lacking(user_ids_first: int, images: Path) -> tuple[str, ...]:
    """What only some containers need, and this host does not have; looked at once, blocking. `images`: a folder on the
    file system of images and volumes."""
    found = [] if has_apparmor() else [APPARMOR]
    if problem := user_namespaces.check(user_ids_first, images):
        log.info("containers cannot have user namespaces here: %s", problem)
        found.append(USER_NAMESPACES)
    return tuple(found)


def missing_controllers() -> list[str]:
    """What control groups lack, one sentence each."""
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
    missing = []
    if "overlay" not in Path("/proc/filesystems").read_text():
        missing.append("the kernel has no overlay file system: load it (modprobe overlay)")
    if not has_seccomp():
        missing.append("the kernel cannot filter system calls (CONFIG_SECCOMP_FILTER)")
    missing += missing_controllers()
    missing += _program("containerd", CONTAINERD_VERSION_MIN, containerd_version)
    missing += _program("runc", RUNC_VERSION_MIN)
    missing += _program("containerd-shim-runc-v2", None)
    return missing


def _program(name: str, least: tuple[int, int] | None, known: str = "") -> list[str]:
    if shutil.which(name) is None and not known:
        return [f"the program {name} is not installed"]
    if least is None:
        return []
    try:
        text = known or _printed([name, "--version"])
    except (OSError, subprocess.SubprocessError) as error:
        return [f"the program {name} does not run: {error}"]
    found = re.search(r"(\d+)\.(\d+)", text)
    if found is None or (int(found[1]), int(found[2])) < least:
        wanted = ".".join(str(number) for number in least)
        return [f"{name} is {text.splitlines()[0] if text else 'of an unknown version'}; {wanted} is needed"]
    return []


def _printed(command: list[str]) -> str:
    result = subprocess.run(command, capture_output=True, text=True, timeout=PROGRAM_TIMEOUT_S, check=True)
    return result.stdout
