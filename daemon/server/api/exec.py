"""Connects a gRPC stream to a process that it starts in a container."""

from __future__ import annotations

import contextlib

import trio

from daemon.node.rpc.service import Receive, Send
from daemon.node.runtime_failures import as_refusal
from proto.host_pb2 import ExecOutput, ExecStart
from runtime.errors import CannotStart, RuntimeFailure
from runtime.exec.attach import AttachSession
from runtime.exec.exec import ExecSession
from runtime.runtime import Runtime

NOT_FOUND = 127  # a shell's exit code for a missing command
NOT_STARTED = 126  # a shell's exit code for a non-executable command


async def serve_exec(runtime: Runtime, start: ExecStart, receive: Receive, send: Send) -> None:
    """Runs the command in `start` until it ends. If the caller disconnects, the process is ended."""
    try:
        session = await runtime.exec(
            start.task_id,
            list(start.command),
            environment=dict(start.environment),
            user=start.user,
            working_dir=start.working_dir,
            tty=start.tty,
            stdin=start.stdin,
        )
    except CannotStart as error:
        await send_start_error(error, send)
        return
    except RuntimeFailure as error:
        raise as_refusal(error) from error
    async with session:
        if start.tty and start.size.columns:
            await session.resize(start.size.columns, start.size.rows)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(forward_input, session, receive)
            async for stream, data in session.outputs():
                await send(ExecOutput(stderr=data) if stream == "stderr" else ExecOutput(stdout=data))
            await send(ExecOutput(exit_code=await session.wait()))
            nursery.cancel_scope.cancel()


async def send_start_error(error: CannotStart, send: Send) -> None:
    """Sends the reason why the process did not start, and the exit code that a shell would give."""
    await send(ExecOutput(stderr=f"{error}\n".encode()))
    await send(ExecOutput(exit_code=NOT_FOUND if error.missing else NOT_STARTED))


async def forward_input(session: ExecSession | AttachSession, receive: Receive) -> None:
    """Forwards the caller's input, resizes and signals to the process, until cancelled or the stream ends."""
    while (message := await receive()) is not None:
        match message.WhichOneof("input"):
            case "stdin":
                with contextlib.suppress(BrokenPipeError):  # it stopped reading; its exit code still follows
                    await session.send_stdin(message.stdin)
            case "resize":
                await session.resize(message.resize.columns, message.resize.rows)
            case "close_stdin":
                await session.close_stdin()
            case "signal":
                await session.signal(message.signal)
