"""Connects a gRPC stream to the main process of a task's container, like `docker attach`.

The caller is either the client that ran the task, for which the task waits before it starts, or an *observer* of a task
that is already running. An `Attachment` holds the events of the first case: `made` (the container exists), `attached`,
`gone` (the client has left) and `over` (attaching is no longer possible).
"""

from __future__ import annotations

from collections.abc import Callable

import trio

from daemon.agent.tasks.attachments import Attachment, Attachments
from daemon.node.errors import Kind, Refused
from daemon.node.rpc.service import Receive, Send
from daemon.server.api.exec import forward_input
from proto.host_pb2 import ExecInput, ExecOutput, ExecStart
from runtime.errors import NotFound
from runtime.exec.attach import AttachSession
from runtime.runtime import Runtime

TASK_WAIT_S_MAX = 5.0  # the caller may learn of the task before its host does
POLL_INTERVAL_S = 0.05
NO_CONTAINER = 125  # Docker's exit code for a container that could not be started
OBSERVER_END_S_MAX = 3.0
END_S_MAX = 10.0  # from the end of the output until the process exits


async def serve_attach(
    runtime: Runtime,
    attachments: Attachments,
    has_task: Callable[[str], bool],
    start: ExecStart,
    receive: Receive,
    send: Send,
) -> None:
    """Streams until the process ends; a disconnect ends the task. `has_task` checks that the task is on this host."""
    with trio.move_on_after(TASK_WAIT_S_MAX):
        while not has_task(start.task_id):  # noqa: ASYNC110 there is no event for a task's arrival
            await trio.sleep(POLL_INTERVAL_S)
    if not has_task(start.task_id):
        raise Refused("the task is no longer on its host", Kind.NOT_FOUND)
    attachment = attachments.of(start.task_id)
    if attachment.attached.is_set():
        raise Refused("another client is attached to it", Kind.NOT_POSSIBLE)
    process_ended = False
    try:
        await _wait_created(attachment)
        if attachment.problem:
            await _send_problem(attachment, send)
            return
        try:
            session = runtime.attach(start.task_id)
        except NotFound as error:
            raise Refused(str(error), Kind.NOT_FOUND) from error
        try:
            process_ended = await _serve(session, attachment, start, receive, send)
        finally:
            await session.close()
    finally:
        if not process_ended:
            attachment.gone.set()


async def serve_observer(runtime: Runtime, start: ExecStart, receive: Receive, send: Send) -> None:
    """Attaches to a running task, which continues when the caller leaves. Its stdin stays open for other clients."""
    try:
        session = runtime.attach(start.task_id, observer=True)
    except NotFound as error:
        raise Refused("the task is no longer running on its host", Kind.NOT_FOUND) from error

    async def receive_input() -> ExecInput | None:
        while True:
            message: ExecInput | None = await receive()
            if message is None or not message.HasField("close_stdin"):
                return message

    try:
        if start.tty and start.size.columns:  # resize twice, so that a full-screen program redraws
            await session.resize(start.size.columns, start.size.rows + 1)
            await session.resize(start.size.columns, start.size.rows)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(forward_input, session, receive_input)
            async for stream, data in session.outputs():
                await send(ExecOutput(stderr=data) if stream == "stderr" else ExecOutput(stdout=data))
            code = None
            with trio.move_on_after(OBSERVER_END_S_MAX):
                code = await session.wait()
            nursery.cancel_scope.cancel()
    finally:
        await session.close()
    if code is None:
        raise Refused(
            "the client did not read its output in time, and the task does not wait for clients", Kind.NOT_POSSIBLE
        )
    await send(ExecOutput(exit_code=code))


async def _wait_created(attachment: Attachment) -> None:
    async with trio.open_nursery() as nursery:

        async def cancel_when_over() -> None:
            await attachment.over.wait()
            nursery.cancel_scope.cancel()

        nursery.start_soon(cancel_when_over)
        await attachment.made.wait()
        nursery.cancel_scope.cancel()
    if attachment.over.is_set() and not attachment.problem:
        raise Refused("the task ended before it had started", Kind.NOT_POSSIBLE)


async def _send_problem(attachment: Attachment, send: Send) -> None:
    await send(ExecOutput(stderr=f"fairway: {attachment.problem}\n".encode()))
    await send(ExecOutput(exit_code=attachment.exit_code or NO_CONTAINER))


async def _serve(
    session: AttachSession, attachment: Attachment, start: ExecStart, receive: Receive, send: Send
) -> bool:
    """Streams the process's input and output, and returns whether it has ended."""
    if start.tty and start.size.columns:
        await session.resize(start.size.columns, start.size.rows)
    attachment.attached.set()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(forward_input, session, receive)
        async for stream, data in session.outputs():
            await send(ExecOutput(stderr=data) if stream == "stderr" else ExecOutput(stdout=data))
        code = None
        if not attachment.problem:
            with trio.move_on_after(END_S_MAX):
                code = await session.wait()
        nursery.cancel_scope.cancel()
    if attachment.problem:
        await _send_problem(attachment, send)
        return True
    if code is None:
        raise Refused("its output was closed, but it is still running", Kind.NOT_POSSIBLE)
    await send(ExecOutput(exit_code=code))
    return True
