"""Lists a container's processes from /proc and its cgroup (proc(5), cgroups(7))."""

from __future__ import annotations

import os
import time
from collections.abc import Container, Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path

import trio

from proto.hands_pb2 import ListProcessesReply, TaskProcess
from runtime.cgroups import process_ids, stat_fields
from runtime.errors import NotFound
from runtime.images.accounts import read_plain_file
from runtime.oci.id_map import IdMap
from runtime.runtime import Runtime

PROC = Path("/proc")
PROCESSES_MAX = 1_000
SAMPLE_MS = 300
COMMAND_BYTES_MAX = 4096
# Fields of /proc/PID/stat after the name.
_STATE = 0
_PPID = 1
_UTIME = 11
_STIME = 12
_STARTTIME = 19

_ZOMBIE = "Z"
_TICKS_PER_S = os.sysconf("SC_CLK_TCK")


@dataclass(frozen=True)
class CpuSample:
    """Holds the time of a sample, and the cumulative CPU time by host PID."""

    when_ns: int
    cpu_ns: Mapping[int, int]


async def processes_of(runtime: Runtime, container_id: str) -> ListProcessesReply:
    """Returns the processes, with CPU usage measured over SAMPLE_MS. Raises NotFound if the container is stopped."""
    init_pid = await runtime.init_pid(container_id)
    cgroups = runtime.cgroups

    def first_sample() -> tuple[list[int], CpuSample]:
        pids = process_ids(cgroups.of(container_id))
        pids += _zombies_of(set(pids))
        return pids, sample(pids[:PROCESSES_MAX])

    pids, before = await trio.to_thread.run_sync(first_sample)
    await trio.sleep(SAMPLE_MS / 1000)

    def second_sample_and_describe() -> list[TaskProcess]:
        reported_pids = pids[:PROCESSES_MAX]
        return describe(reported_pids, before, sample(reported_pids), init_pid)

    try:
        processes = await trio.to_thread.run_sync(second_sample_and_describe)
    except OSError as error:
        raise NotFound(f"container {container_id} is no longer running") from error
    return ListProcessesReply(processes=processes, more=len(pids) > PROCESSES_MAX)


def _zombies_of(parents: Container[int]) -> list[int]:
    """Returns the zombie children of these processes.

    Zombies count against the cgroup's limit, but the cgroup does not list them. Not every kernel has the `children`
    files, so this reads all processes.
    """
    pids = (int(entry.name) for entry in PROC.iterdir() if entry.name.isdecimal())
    others = ((pid, stat_fields(pid)) for pid in pids if pid not in parents)
    return [pid for pid, fields in others if fields and fields[_STATE] == _ZOMBIE and int(fields[_PPID]) in parents]


def sample(pids: Iterable[int]) -> CpuSample:
    """Samples CPU time, skipping processes that have exited."""
    times = {}
    for pid in pids:
        fields = stat_fields(pid)
        if fields:
            times[pid] = (int(fields[_UTIME]) + int(fields[_STIME])) * 1_000_000_000 // _TICKS_PER_S
    return CpuSample(time.monotonic_ns(), times)


def describe(pids: Iterable[int], before: CpuSample, after: CpuSample, init_pid: int) -> list[TaskProcess]:
    """Describes the processes, sorted by container PID. User names come from the /etc/passwd of `init_pid`."""
    names = _user_names(init_pid)
    uid_map = IdMap.of_process(init_pid, "uid")
    container_pids: dict[int, int] = {}
    processes = []
    span_ns = max(after.when_ns - before.when_ns, 1)
    uptime_s = float((PROC / "uptime").read_text().split()[0])
    for pid in pids:
        fields = stat_fields(pid)
        status = _status(pid)
        if not fields or not status:
            continue
        container_pids[pid] = int(status.get("NSpid", str(pid)).split()[-1])
        used_ns = after.cpu_ns.get(pid, 0) - before.cpu_ns.get(pid, after.cpu_ns.get(pid, 0))
        user = uid_map.inside(int(status["Uid"].split()[1]))
        processes.append(
            TaskProcess(
                id=container_pids[pid],
                parent=int(fields[_PPID]),
                host_id=pid,
                user=names.get(user, str(user)),
                state=fields[_STATE],
                cpu_millis=max(used_ns, 0) * 1000 // span_ns,
                memory_bytes=int(status.get("VmRSS", "0").split()[0]) * 1024,
                age_ms=max(int((uptime_s - int(fields[_STARTTIME]) / _TICKS_PER_S) * 1000), 0),
                command=_command(pid) or f"[{status['Name']}]",
            )
        )
    for process in processes:
        process.parent = container_pids.get(process.parent, 0)
        if process.state == _ZOMBIE:
            process.command += f" <zombie of PID {process.parent}>"
    return sorted(processes, key=lambda process: process.id)


def _status(pid: int) -> dict[str, str]:
    try:
        lines = (PROC / str(pid) / "status").read_text(errors="replace").splitlines()
    except OSError:
        return {}
    return {name: value.strip() for name, _, value in (line.partition(":") for line in lines)}


def _command(pid: int) -> str:
    try:
        with (PROC / str(pid) / "cmdline").open("rb") as file:
            return file.read(COMMAND_BYTES_MAX).replace(b"\0", b" ").decode(errors="replace").strip()
    except OSError:
        return ""


def _user_names(init_pid: int) -> dict[int, str]:
    try:
        root = os.open(PROC / str(init_pid) / "root", os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    except OSError:
        return {}
    try:
        rows = [line.split(":") for line in read_plain_file(root, "/etc/passwd").splitlines()]
    finally:
        os.close(root)
    return {int(row[2]): row[0] for row in reversed(rows) if len(row) > 2 and row[2].isdecimal()}
