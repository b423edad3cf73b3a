"""Injects the fault of a chaos experiment into a task of this host: a network partition, CPU load or a full disk."""

from __future__ import annotations

import contextlib
import os
import secrets
from pathlib import Path

import trio

from daemon.node.errors import Kind, Refused
from daemon.node.host.disk_space import used_and_total_bytes
from daemon.node.rpc.service import Send
from daemon.operations.chaos.holder import FaultResources, hold_fault
from daemon.operations.chaos.plan import check_fault, fill_bytes
from net.errors import NetworkError
from net.tasks.partition import partition
from proto.chaos_pb2 import HoldFaultReply, HoldFaultRequest, TaskFault
from runtime.errors import NotFound, RuntimeFailure
from runtime.in_root import open_in_root
from runtime.inside.file_owner import creating_as
from runtime.runtime import Runtime


class ChaosAgent:
    def __init__(self, runtime: Runtime, disk_percent_max: int) -> None:
        self._runtime = runtime
        self._disk_percent_max = disk_percent_max
        self._start_lock = trio.Lock()  # faults start one at a time, or two could claim the same free disk space

    async def hold(self, request: HoldFaultRequest, send: Send) -> None:
        """Keeps the fault active until its deadline, the end of the task, or cancellation. Raises Refused."""
        fault = request.fault
        check_fault(fault)
        async with contextlib.AsyncExitStack() as stack:
            try:
                async with self._start_lock:
                    process_id = await self._runtime.init_pid(request.task_id)
                    resources = await trio.to_thread.run_sync(self._prepare, request, process_id)
                    await stack.enter_async_context(hold_fault(resources, fault.duration_ms))
            except (RuntimeFailure, NetworkError, OSError) as error:
                raise Refused(f"the fault did not begin: {error}", Kind.NOT_POSSIBLE) from error
            await send(HoldFaultReply())
            with trio.move_on_after(fault.duration_ms / 1000), contextlib.suppress(NotFound):
                await self._runtime.wait(request.task_id)

    def _prepare(self, request: HoldFaultRequest, process_id: int) -> FaultResources:
        groups = self._runtime.cgroups.holding(request.task_id, process_id)
        if not groups:
            raise Refused("the task has no control group on its host", Kind.NOT_POSSIBLE)
        match request.fault.kind:
            case TaskFault.KIND_PARTITION:
                return FaultResources(partition(process_id))
            case TaskFault.KIND_CPU:
                return FaultResources(workers=request.fault.workers, groups=groups)
            case TaskFault.KIND_DISK:
                return FaultResources(
                    *self._create_filler_file(process_id, request.fault, request.isolated), groups=groups
                )
        raise Refused("a kill is no fault that lasts")

    def _create_filler_file(self, process_id: int, fault: TaskFault, tenant_isolated: bool) -> tuple[int, int]:
        """Returns the descriptor of an empty unlinked file in the task's folder, and its target size in bytes."""
        with contextlib.ExitStack() as stack:
            stack.callback(os.close, root := os.open(f"/proc/{process_id}/root", os.O_PATH))
            stack.callback(os.close, folder := open_in_root(root, fault.path, os.O_RDONLY | os.O_DIRECTORY))
            info = os.fstat(folder)
            is_private_tmpfs = info.st_dev in _tmpfs_devices(process_id) - _tmpfs_devices(os.getpid())
            if tenant_isolated and not is_private_tmpfs:
                raise Refused(
                    f"{fault.path} is on a disk that other tenants use too; mount a tmpfs there", Kind.NOT_POSSIBLE
                )
            used_bytes, total_bytes = used_and_total_bytes(os.fstatvfs(folder))
            size_bytes = fill_bytes(
                fault, used_bytes, total_bytes, None if is_private_tmpfs else self._disk_percent_max
            )
            name = f".fairway-chaos-{secrets.token_hex(8)}"  # not every file system has O_TMPFILE
            with creating_as(info.st_uid, info.st_gid):
                file = os.open(name, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=folder)
                stack.callback(os.close, file)
                os.unlink(name, dir_fd=folder)
            return os.dup(file), size_bytes


def _tmpfs_devices(process_id: int) -> set[int]:
    """Returns the device numbers of the tmpfs mounts that a process sees (proc_pid_mountinfo(5))."""
    lines = Path(f"/proc/{process_id}/mountinfo").read_bytes().split(b"\n")
    return {os.makedev(*map(int, line.split()[2].split(b":"))) for line in lines if b" - tmpfs " in line}
