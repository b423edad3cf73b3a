"""Which control groups the host has, and reading or removing those of one container (cgroups(7))."""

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
_SUMMING = threading.Lock()  # or an older sum could be written last
_READ_BYTES = 1 << 16

Read = Callable[[str], str]  # the content of a group's file by its name; "" where there is none


@dataclass(frozen=True)
class CgroupHost:
    version: str  # "v1" (also hybrid) or "v2"
    controllers: tuple[str, ...]
    swap_accounting: bool  # memory.memsw.* or memory.swap.* exist
    cores: str = ""  # that are online, "0-3,6"; empty: not known


@dataclass(frozen=True)
class Groups:
    """Of all containers of a runtime."""

    host: CgroupHost
    parent: str

    def of(self, container_id: str) -> list[Path]:
        """Folders of one of them; they need not exist."""
        return container_folders(self.host, self.parent, container_id)

    def reader(self, container_id: str) -> Read:
        relative = f"{self.parent.strip('/')}/{container_id}"
        if self.host.version == "v2":
            return lambda name: kernel_text(f"{CGROUP_FOLDER}/{relative}/{name}")

        def read(name: str) -> str:
            """Where controllers share a hierarchy, as in cpu,cpuacct, each has a link of its own name."""
            hierarchy = "unified" if name.endswith(".pressure") else name.partition(".")[0]
            return kernel_text(f"{CGROUP_FOLDER}/{hierarchy}/{relative}/{name}")

        return read

    def interfaces(self, process_id: int) -> str:
        """The table of interfaces in the network namespace of a container's process; "" where it has ended."""
        return kernel_text(f"/proc/{process_id}/net/dev")

    def holding(self, container_id: str, process_id: int) -> list[Path]:
        """The groups that a process of the container is in, one in each hierarchy. A container that makes groups of
        its own has its processes in those, and with cgroup v2 its top group can then take none."""
        return [
            next((group for group, members in _members(folder) if process_id in members), folder)
            for folder in self.of(container_id)
            if folder.is_dir()
        ]

    def killed_for_memory(self, container_id: str) -> bool:
        """True where the kernel killed a process of the container for want of memory; False once removed."""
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
        """Kills what is left in a container's groups and removes them; True where nothing is left."""
        clean = True
        for folder in self.of(container_id):
            # From the bottom up. runc removes them too: what is gone meanwhile is passed over.
            for group, _, _ in os.walk(folder, topdown=False):
                clean &= _remove_one(Path(group))
        return clean

    def protects_memory(self) -> bool:
        return _protected_bytes(CGROUP_FOLDER / self.parent.strip("/")) > 0

    def protect_reserved_memory(self) -> None:
        """Gives the parent group the sum of the containers' `memory.low`: with cgroup v2, a group is protected no
        further than its parent. Blocking."""
        parent = CGROUP_FOLDER / self.parent.strip("/")
        if self.host.version != "v2" or not (parent / "memory.low").exists():
            return
        with _SUMMING:
            try:
                total = sum(_protected_bytes(group) for group in parent.iterdir() if group.is_dir())
                (parent / "memory.low").write_text(str(total))
            except OSError as error:
                log.warning("reserved memory of tasks is not protected: %s: %s", parent, error)


def kernel_text(path: str) -> str:
    """A file of /proc or /sys, without the overhead of a file object; "" where it cannot be read."""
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
    """Looks at the mounts; `folder` is where they are."""
    unified = folder / "cgroup.controllers"
    if unified.is_file():
        controllers = tuple(unified.read_text().split())
        # The root has no memory.swap.*: swap accounting shows in any group below it.
        swap = any(folder.glob("*/memory.swap.max"))
        return CgroupHost("v2", (*controllers, "devices", "freezer"), swap, _cores())
    present = tuple(sorted(path.name for path in folder.iterdir() if (path / "cgroup.procs").exists()))
    swap = (folder / "memory" / "memory.memsw.limit_in_bytes").exists()
    return CgroupHost("v1", tuple(name for name in present if name not in ("systemd", "unified")), swap, _cores())


def _cores() -> str:
    try:
        return ONLINE_CORES.read_text().strip()
    except OSError:
        return ""


def container_folders(host: CgroupHost, parent: str, container_id: str) -> list[Path]:
    """Where a container's groups are; they need not exist."""
    relative = f"{parent.strip('/')}/{container_id}"
    if host.version == "v2":
        return [CGROUP_FOLDER / relative]
    hierarchies = sorted(path for path in CGROUP_FOLDER.iterdir() if (path / "cgroup.procs").exists())
    return [hierarchy / relative for hierarchy in hierarchies]


def _remove_one(group: Path) -> bool:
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
    """Of a container with these groups, including the groups that it made itself; sorted."""
    for folder in folders:
        if found := {process_id for _, members in _members(folder) for process_id in members}:
            return sorted(found)
    return []


def _members(folder: Path) -> Iterator[tuple[Path, list[int]]]:
    """The group and each group below it, with its processes."""
    for group, _, _ in os.walk(folder):
        try:
            text = Path(group, "cgroup.procs").read_text()
        except OSError:  # removed meanwhile, or a group of threads
            continue
        yield Path(group), [int(line) for line in text.split()]


def init_pid(folders: Iterable[Path]) -> int:
    """Id of the oldest process of the container with these groups; 0: none runs. Processes of the host that joined
    the groups, as those of a chaos experiment do, are not the container's."""
    found: list[tuple[int, bool, int]] = []
    for process_id in process_ids(folders):
        with suppress(OSError):
            status = Path(f"/proc/{process_id}/status").read_text(errors="replace")
            numbers = next(line for line in status.splitlines() if line.startswith("NSpid:")).split()[1:]
            inside = len(numbers) > 1 or not Path(f"/proc/{process_id}/ns/mnt").samefile("/proc/self/ns/mnt")
            if inside and (started := start_time(process_id)):
                found.append((started, numbers[1:] != ["1"], process_id))  # within one tick, number 1 was first
    return min(found)[2] if found else 0


_START_TIME = 19  # of the fields of proc_pid_stat(5) that follow the name


def start_time(process_id: int) -> int:
    """In ticks since the host was started; 0 where there is no such process."""
    fields = stat_fields(process_id)
    return int(fields[_START_TIME]) if fields else 0


def stat_fields(process_id: int) -> list[str]:
    """Of proc_pid_stat(5) what follows the name, which may hold anything, brackets too: the state first. Empty: there
    is no such process."""
    try:
        return Path("/proc", str(process_id), "stat").read_text(errors="replace").rpartition(")")[2].split()
    except OSError:
        return []
