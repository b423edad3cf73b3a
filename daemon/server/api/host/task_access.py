"""Gives operators access to the tasks of this host: signals, usage, processes, files and ports.

`hands` (proto/hands.proto) has the messages for such manual actions on running tasks.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from daemon.node.errors import Refused
from daemon.node.rpc.caller import Caller
from daemon.node.rpc.service import Receive, Send
from daemon.node.runtime_failures import as_refusal
from daemon.server.api.port_forwarding import Forwarding
from proto import hands_pb2 as hands
from proto import objects_pb2 as objects
from runtime.errors import RuntimeFailure
from runtime.inside.copying import CopyRunner
from runtime.inside.processes import processes_of
from runtime.inside.usage import usage_of
from runtime.runtime import Runtime

StopTask = Callable[[str, int], Awaitable[objects.TaskStatus]]


class TaskAccessApi:
    def __init__(self, runtime: Runtime, stop_task: StopTask) -> None:
        """`stop_task` takes a task's id and a grace period in milliseconds, and stops that task."""
        self._runtime = runtime
        self._stop_task = stop_task
        self._copying = CopyRunner(runtime)
        self._forwarding = Forwarding(runtime)

    async def stop_task(self, request: hands.StopTaskRequest, caller: Caller) -> hands.StopTaskReply:
        status = await self._stop_task(request.task_id, request.grace_ms)
        return hands.StopTaskReply(task=objects.Task(meta=objects.Meta(id=request.task_id), status=status))

    async def signal_task(self, request: hands.SignalTasksRequest, caller: Caller) -> hands.SignalTasksReply:
        try:
            await self._runtime.signal(request.task_id, request.signal)
        except RuntimeFailure as error:
            raise as_refusal(error) from error
        return hands.SignalTasksReply(tasks=[request.task_id])

    async def read_usage(self, request: hands.ReadUsageRequest, caller: Caller) -> hands.ReadUsageReply:
        try:
            return hands.ReadUsageReply(tasks=await usage_of(self._runtime, frozenset(request.task_ids)))
        except RuntimeFailure as error:
            raise as_refusal(error) from error

    async def list_processes(self, request: hands.ListProcessesRequest, caller: Caller) -> hands.ListProcessesReply:
        try:
            return await processes_of(self._runtime, request.task_id)
        except RuntimeFailure as error:
            raise as_refusal(error) from error

    async def copy_from(self, request: hands.CopyFromRequest, caller: Caller, send: Send) -> None:
        try:
            await self._copying.copy_from(request, send)
        except RuntimeFailure as error:
            raise as_refusal(error) from error

    async def copy_to(self, receive: Receive, caller: Caller) -> hands.CopyToReply:
        first: hands.CopyToRequest | None = await receive()
        if first is None or not first.HasField("start"):
            raise Refused("the first message of a copy must contain its target")

        async def next_archive_chunk() -> bytes | None:
            while True:
                message: hands.CopyToRequest | None = await receive()
                if message is None or message.end or message.data:
                    return None if message is None else message.data

        try:
            return await self._copying.copy_to(first.start, next_archive_chunk)
        except RuntimeFailure as error:
            raise as_refusal(error) from error

    async def forward(self, receive: Receive, caller: Caller, send: Send) -> None:
        first: hands.ForwardInput | None = await receive()
        if first is None or not first.HasField("start"):
            raise Refused("the first message of a forwarded connection must contain its target")
        try:
            await self._forwarding.serve(first.start, receive, send)
        except RuntimeFailure as error:
            raise as_refusal(error) from error
