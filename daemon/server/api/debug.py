"""Connects a gRPC stream to a debug container, which runs an image with tools beside a task."""

from __future__ import annotations

from contextlib import suppress

import trio

from daemon.agent.tasks.debug_containers import DebugContainers
from daemon.node.rpc.service import Receive, Send
from daemon.node.runtime_failures import as_refusal
from daemon.server.api.exec import forward_input, send_start_error
from proto.host_pb2 import ExecOutput, ExecStart
from runtime.errors import CannotStart, NotFound, RuntimeFailure

END_S_MAX = 10.0  # from the end of the output until the process exits
EXIT_CODE_KILLED = 137


async def serve_debug(containers: DebugContainers, start: ExecStart, receive: Receive, send: Send) -> None:
    """Runs a debug container until its main process ends or the caller disconnects. Raises Refused."""
    try:
        container_id = await containers.make(start, lambda _: None)
        try:
            await send(ExecOutput(exit_code=await _serve(containers, container_id, start, receive, send)))
        finally:
            await containers.remove(container_id)
    except CannotStart as error:
        await send_start_error(error, send)
    except RuntimeFailure as error:
        raise as_refusal(error) from error


async def _serve(containers: DebugContainers, container_id: str, start: ExecStart, receive: Receive, send: Send) -> int:
    """Starts the container, streams its input and output, and returns its exit code."""
    session = containers.runtime.attach(container_id)
    try:
        if start.tty and start.size.columns:
            await session.resize(start.size.columns, start.size.rows)
        await containers.runtime.start(container_id)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(forward_input, session, receive)
            async for stream, data in session.outputs():
                await send(ExecOutput(stderr=data) if stream == "stderr" else ExecOutput(stdout=data))
            code = EXIT_CODE_KILLED
            with trio.move_on_after(END_S_MAX), suppress(NotFound):
                code = await session.wait()
            nursery.cancel_scope.cancel()
    finally:
        await session.close()
    return code
