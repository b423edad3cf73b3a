"""Reads raw facts about this host: disks, memory, limits, clock and DNS. Run blocking calls in a thread."""

from __future__ import annotations

import ctypes
import errno
import functools
import os
import resource
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import trio

from daemon.node.config.sections import Config
from daemon.node.host.conditions import Readings
from daemon.node.host.vulnerabilities import known_vulnerabilities
from net.probes import attempts as path_attempts
from proto.doctor_pb2 import Finding

CONTAINER_MARKER = "/run/systemd/container"  # exists in a system container (systemd.io/CONTAINER_INTERFACE)
CONTAINERD_FOLDER = Path("/var/lib/containerd")
UPSTREAM_SECONDS_MAX = 1.0
CONTAINERD_SECONDS_MAX = 1.0
VERSION_SECONDS_MAX = 5.0
UPSTREAMS_ASKED_MAX = 3
PROXY_ERROR_CHARACTERS_MAX = 300
_TIMEX_BYTES = 256
_TIME_ERROR = 5  # what adjtimex(2) returns for an unsynchronised clock
# A full disk is reported as low disk space, not as a write error.
_DISK_FULL_ERRORS = frozenset({errno.ENOSPC, errno.EDQUOT})


def disk_folders(config: Config) -> list[tuple[Path, str]]:
    """Returns the folders that fairwayd and containerd write to, each with its purpose."""
    return [
        (config.host.state_folder, "state"),
        (config.storage.volumes_folder, "volumes"),
        (config.logs.folder, "logs"),
        (CONTAINERD_FOLDER, "images"),
        (config.host.run_folder, "sockets"),
    ]


def disks(folders: Sequence[tuple[Path, str]]) -> list[Disk]:
    """Returns the distinct file systems that hold `folders`."""
    disks_by_device: dict[int, Disk] = {}
    for path, purpose in folders:
        try:
            device = path.stat().st_dev
            status = os.statvfs(path)
        except OSError:
            continue
        size = status.f_frsize
        free = status.f_bavail * size
        total = status.f_blocks * size
        disks_by_device.setdefault(
            device, Disk(str(path), purpose, free, total, status.f_favail, status.f_files, device)
        )
    return list(disks_by_device.values())


def containerd_error(config: Config) -> str:
    """Returns why containerd's socket accepts no connection, or "". Used before the daemon has connected to it."""
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as connection:
            connection.settimeout(CONTAINERD_SECONDS_MAX)
            connection.connect(str(config.containerd.socket))
    except OSError as error:
        return f"{config.containerd.socket}: {error.strerror or error}"
    return ""


def runtime_vulnerabilities() -> list[Finding]:
    """Returns the known vulnerabilities of the installed runc and containerd."""
    findings = []
    for program in ("runc", "containerd"):
        path = shutil.which(program)
        if path is not None:
            findings += known_vulnerabilities(program, _version_of(path, Path(path).stat().st_mtime_ns))
    return findings


@functools.lru_cache(maxsize=8)
def _version_of(path: str, _changed_ns: int) -> str:
    try:
        return subprocess.run([path, "--version"], capture_output=True, text=True, timeout=VERSION_SECONDS_MAX).stdout
    except (OSError, subprocess.SubprocessError):
        return ""


def proxy_error(program: Path) -> str:
    """Returns why Envoy does not run on this host, or "" if it does or is merely slow."""
    try:
        return _proxy_error(program, program.stat().st_mtime_ns)
    except subprocess.TimeoutExpired:
        return ""
    except OSError as error:
        return f"{program}: {error.strerror}"


@functools.lru_cache(maxsize=1)
def _proxy_error(program: Path, _changed_ns: int) -> str:
    result = subprocess.run([program, "--version"], capture_output=True, errors="replace", timeout=VERSION_SECONDS_MAX)
    if result.returncode == 0:
        return ""
    return " ".join(result.stderr.split())[:PROXY_ERROR_CHARACTERS_MAX] or f"exit status {result.returncode}"


def memory_bytes() -> tuple[int, int]:
    """Returns (available, total) from proc_meminfo(5), with 0 for a missing value."""
    values = {}
    for line in text_or_empty("/proc/meminfo").splitlines():
        fields = line.split()
        if len(fields) >= 2 and fields[1].isdecimal():
            values[fields[0]] = int(fields[1]) * 1024
    return values.get("MemAvailable:", 0), values.get("MemTotal:", 0)


def descriptors() -> tuple[int, int, int, int]:
    """Returns file descriptor counts: (this process's, its limit, the system's, the system's limit)."""
    try:
        process_count = len(os.listdir("/proc/self/fd"))  # noqa: PTH208 - a Path for each of thousands would cost more
    except OSError:
        process_count = 0
    limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
    numbers = text_or_empty("/proc/sys/fs/file-nr").split()
    used, system_max = (int(numbers[0]), int(numbers[2])) if len(numbers) == 3 else (0, 0)
    return process_count, 0 if limit == resource.RLIM_INFINITY else limit, used, system_max


def clock_unsynchronised() -> bool:
    """Returns whether the kernel reports an unsynchronised clock (adjtimex(2)), or False if unknown."""
    buffer = ctypes.create_string_buffer(_TIMEX_BYTES)  # modes 0: read only
    try:
        state = ctypes.CDLL(None, use_errno=True).adjtimex(buffer)
    except (OSError, AttributeError):
        return False
    return bool(state == _TIME_ERROR)


def is_forwarding() -> bool:
    """Returns whether the kernel forwards IPv4 packets."""
    return text_or_empty("/proc/sys/net/ipv4/ip_forward").strip() != "0"


def process_memory_bytes() -> int:
    """Returns the resident memory of this process (proc_pid_statm(5))."""
    fields = text_or_empty("/proc/self/statm").split()
    return int(fields[1]) * os.sysconf("SC_PAGE_SIZE") if len(fields) > 1 else 0


async def silent_upstreams(servers: Sequence[str]) -> list[str]:
    """Returns the upstream name servers that do not answer a query in time."""
    unresponsive_servers: list[str] = []

    async def ask(server: str) -> None:
        if not await path_attempts.answers(server, UPSTREAM_SECONDS_MAX):
            unresponsive_servers.append(server)

    async with trio.open_nursery() as nursery:
        for server in servers[:UPSTREAMS_ASKED_MAX]:
            nursery.start_soon(ask, server)
    return sorted(unresponsive_servers)


def pressure() -> Readings:
    """Returns readings of memory, CPU and PID pressure."""
    available, total = memory_bytes()
    # On a host that is itself a container, the kernel's figure includes the programs of all other containers.
    cpu_pressure = "" if Path(CONTAINER_MARKER).exists() else text_or_empty("/proc/pressure/cpu")
    return Readings(
        memory_available=available / total if total else 1.0,
        memory_stalled=stall_fraction(text_or_empty("/proc/pressure/memory"), "full", "avg60"),
        cpu_stalled=stall_fraction(cpu_pressure, "some", "avg300"),
        pids_used=_threads_used(),
    )


def write_error(folder: Path) -> str:
    """Returns why a small file cannot be written to `folder`, or "" if it can or the disk is merely full."""
    try:
        with tempfile.TemporaryFile(dir=folder) as file:
            file.write(b"\0")
            file.flush()
            os.fsync(file.fileno())
    except OSError as error:
        return "" if error.errno in _DISK_FULL_ERRORS else error.strerror or str(error)
    return ""


def stall_fraction(text: str, line: str, window: str) -> float:
    """Parses the fraction of time stalled from a /proc/pressure file. Returns 0 if the value is missing."""
    for fields in map(str.split, text.splitlines()):
        if fields and fields[0] == line:
            for field in fields[1:]:
                name, _, value = field.partition("=")
                if name == window:
                    return float(value) / 100
    return 0.0


def _threads_used() -> float:
    """Returns the fraction of the kernel's thread limit in use (proc_loadavg(5), proc_sys_kernel(5))."""
    loadavg_fields = text_or_empty("/proc/loadavg").split()
    limits = [
        int(text) for text in map(text_or_empty, ("/proc/sys/kernel/pid_max", "/proc/sys/kernel/threads-max")) if text
    ]
    if len(loadavg_fields) < 4 or not limits:
        return 0.0
    return int(loadavg_fields[3].partition("/")[2]) / min(limits)


def text_or_empty(path: str) -> str:
    try:
        return Path(path).read_text()
    except OSError:
        return ""


@dataclass(frozen=True)
class Disk:
    path: str
    what: str  # what it is used for, such as "state", "images" or "logs"
    free_bytes: int
    size_bytes: int
    free_inodes: int
    inodes: int  # 0: the file system does not count them
    device: int = 0  # the device number
