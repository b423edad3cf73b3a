"""Detects the host's cgroup setup, and reads and removes the cgroups of containers (cgroups(7))."""

from __future__ import annotations

import logging
import os
import signal
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

log = logging.getLogger(__name__)

CGROUP_FOLDER = Path("/sys/fs/cgroup")
ONLINE_CORES = Path("/sys/devices/system/cpu/online")
NEEDED_CONTROLLERS = ("cpu", "memory", "pids")
_MEMORY_LOW_LOCK = threading.Lock()  # keeps a stale sum from being written last
_READ_BYTES = 1 << 16

Read = Callable[[str], str]  # reads a cgroup file by name; returns "" if it is missing


@dataclass(frozen=True)
class CgroupHost:
    version: str  # "v1" (also hybrid) or "v2"
    controllers: tuple[str, ...]
    swap_accounting: bool  # memory.memsw.* or memory.swap.* exist
    cores: str = ""  # online cores, such as "0-3,6"; empty if unknown


@dataclass(frozen=True)
class Groups:
    """Gives access to the cgroups of containers, which are below the cgroup `parent`."""

    host: CgroupHost
    parent: str

    def of(self, container_id: str) -> list[Path]:
        """Returns a container's cgroup folders, which may not exist."""
        return container_folders(self.host, self.parent, container_id)

    def reader(self, container_id: str) -> Read:
        relative_path = f"{self.parent.strip('/')}/{container_id}"
        if self.host.version == "v2":
            return lambda name: kernel_text(f"{CGROUP_FOLDER}/{relative_path}/{name}")

        def read(name: str) -> str:
            """Reads a v1 file. Controllers that share a hierarchy, like cpu,cpuacct, each have a symlink to it."""
            hierarchy = "unified" if name.endswith(".pressure") else name.partition(".")[0]
            return kernel_text(f"{CGROUP_FOLDER}/{hierarchy}/{relative_path}/{name}")

        return read

    def interfaces(self, process_id: int) -> str:
        """Returns the process's /proc/PID/net/dev, or "" if it has exited."""
        return kernel_text(f"/proc/{process_id}/net/dev")

    def holding(self, container_id: str, process_id: int) -> list[Path]:
        """Returns the cgroup that holds the process in each hierarchy.

        A container may move its processes into child groups. With cgroup v2, its top group then accepts no processes.
        """
        return [
            next((group for group, members in _members(folder) if process_id in members), folder)
            for folder in self.of(container_id)
            if folder.is_dir()
        ]

    def killed_for_memory(self, container_id: str) -> bool:
        """Returns whether any of the container's processes was OOM-killed, or False once it is removed."""
        if self.host.version == "v2":
            path = CGROUP_FOLDER / self.parent.strip("/") / container_id / "memory.events"
        else:
            path = CGROUP_FOLDER / "memory" / self.parent.strip("/") / container_id / "memory.oom_control"
        try:
            lines = path.read_text().splitlines()
        except OSError:
            return False
        return any(line.startswith("oom_kill ") and line.split()[1] != "0" for line in lines)

    def remove(self, container_id: str) -> bool:
        """Kills any remaining processes and removes the container's cgroups. Returns whether all are gone."""
        all_removed = True
        for folder in self.of(container_id):
            # Remove children first. runc also removes groups, so some may be gone already.
            for group, _, _ in os.walk(folder, topdown=False):
                all_removed &= _remove_group(Path(group))
        return all_removed

    def protects_memory(self) -> bool:
        return _protected_bytes(CGROUP_FOLDER / self.parent.strip("/")) > 0

    def protect_reserved_memory(self) -> None:
        """Sets the parent's `memory.low` to the sum of the containers' values.

        cgroup v2 limits a group's protection to that of its parent. Blocks.
        """
        parent = CGROUP_FOLDER / self.parent.strip("/")
        if self.host.version != "v2" or not (parent / "memory.low").exists():
            return
        with _MEMORY_LOW_LOCK:
            try:
                total = sum(_protected_bytes(group) for group in parent.iterdir() if group.is_dir())
                (parent / "memory.low").write_text(str(total))
            except OSError as error:
                log.warning("reserved memory of tasks is not protected: %s: %s", parent, error)


def kernel_text(path: str) -> str:
    """Reads a file in /proc or /sys without the overhead of a file object. Returns "" on failure."""
    try:
        descriptor = os.open(path, os.O_RDONLY)
    except OSError:
        return ""
    try:
        data = b""
        while block := os.read(descriptor, _READ_BYTES):
            data += block
        return data.decode(errors="replace")
    except OSError:
        return ""
    finally:
        os.close(descriptor)


def _protected_bytes(group: Path) -> int:
    try:
        return int((group / "memory.low").read_text())
    except (OSError, ValueError):  # removed meanwhile, or "max", which is no reservation
        return 0


def detect(folder: Path = CGROUP_FOLDER) -> CgroupHost:
    """Detects the cgroup version and controllers from the mounts in `folder`."""
    unified = folder / "cgroup.controllers"
    if unified.is_file():
        controllers = tuple(unified.read_text().split())
        # The root has no memory.swap.*: swap accounting shows in any group below it.
        swap = any(folder.glob("*/memory.swap.max"))
        return CgroupHost("v2", (*controllers, "devices", "freezer"), swap, _cores())
    hierarchies = tuple(sorted(path.name for path in folder.iterdir() if (path / "cgroup.procs").exists()))
    swap = (folder / "memory" / "memory.memsw.limit_in_bytes").exists()
    return CgroupHost("v1", tuple(name for name in hierarchies if name not in ("systemd", "unified")), swap, _cores())


def _cores() -> str:
    try:
        return ONLINE_CORES.read_text().strip()
    except OSError:
        return ""


def container_folders(host: CgroupHost, parent: str, container_id: str) -> list[Path]:
    """Returns a container's cgroup folders, which may not exist."""
    relative_path = f"{parent.strip('/')}/{container_id}"
    if host.version == "v2":
        return [CGROUP_FOLDER / relative_path]
    hierarchies = sorted(path for path in CGROUP_FOLDER.iterdir() if (path / "cgroup.procs").exists())
    return [hierarchy / relative_path for hierarchy in hierarchies]


def _remove_group(group: Path) -> bool:
    try:
        for line in (group / "cgroup.procs").read_text().split():
            os.kill(int(line), signal.SIGKILL)
    except (OSError, ValueError) as error:
        log.debug("%s: %s", group, error)
    try:
        group.rmdir()
    except FileNotFoundError:
        return True
    except OSError:
        return False
    return True


def process_ids(folders: Iterable[Path]) -> list[int]:
    """Returns the sorted PIDs in a container's cgroups, including child groups."""
    for folder in folders:
        if pids := {process_id for _, members in _members(folder) for process_id in members}:
            return sorted(pids)
    return []


def _members(folder: Path) -> Iterator[tuple[Path, list[int]]]:
    """Yields the group and each descendant with its PIDs."""
    for group, _, _ in os.walk(folder):
        try:
            text = Path(group, "cgroup.procs").read_text()
        except OSError:  # removed meanwhile, or a group of threads
            continue
        yield Path(group), [int(line) for line in text.split()]


def init_pid(folders: Iterable[Path]) -> int:
    """Returns the PID of the container's oldest process, or 0 if there is none.

    Ignores host processes that joined the cgroups, such as those that inject faults for `fairway chaos`.
    """
    candidates: list[tuple[int, bool, int]] = []
    for process_id in process_ids(folders):
        with suppress(OSError):
            status = Path(f"/proc/{process_id}/status").read_text(errors="replace")
            ns_pids = next(line for line in status.splitlines() if line.startswith("NSpid:")).split()[1:]
            in_container = len(ns_pids) > 1 or not Path(f"/proc/{process_id}/ns/mnt").samefile("/proc/self/ns/mnt")
            if in_container and (start_ticks := start_time(process_id)):
                candidates.append((start_ticks, ns_pids[1:] != ["1"], process_id))  # PID 1 wins a tie
    return min(candidates)[2] if candidates else 0


_START_TIME = 19  # index among the fields after the name in proc_pid_stat(5)


def start_time(process_id: int) -> int:
    """Returns the start time in ticks since boot, or 0 if the process does not exist."""
    fields = stat_fields(process_id)
    return int(fields[_START_TIME]) if fields else 0


def stat_fields(process_id: int) -> list[str]:
    """Returns the fields after the name in proc_pid_stat(5), or [] if the process does not exist.

    The first is the state. The name may contain anything, including parentheses.
    """
    try:
        return Path("/proc", str(process_id), "stat").read_text(errors="replace").rpartition(")")[2].split()
    except OSError:
        return []
