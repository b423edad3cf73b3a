"""Forwards a TCP connection between a gRPC stream and a socket in the task's network namespace."""

from __future__ import annotations

from pathlib import Path

import trio

from daemon.node.errors import Kind, Refused
from daemon.node.rpc.service import Receive, Send
from net.errors import NetworkError
from net.tasks.dialing import dial
from proto.hands_pb2 import ForwardInput, ForwardOutput, ForwardStart
from runtime.runtime import Runtime

CONNECTIONS_MAX = 512  # forwarded connections to all tasks of this host together
CHUNK_BYTES = 64 << 10
LOOPBACK = ("127.0.0.1", "::1")


class Forwarding:
    """Serves and limits the forwarded connections of one host."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._connection_count = 0

    async def serve(self, start: ForwardStart, receive: Receive, send: Send) -> None:
        """Forwards data until both sides have finished or one disconnects. Raises Refused, NotFound."""
        if self._connection_count >= CONNECTIONS_MAX:
            raise Refused(f"the task's host forwards {CONNECTIONS_MAX} connections already", Kind.EXHAUSTED)
        if not 0 < start.port < 1 << 16:
            raise Refused(f"{start.port} is no port", Kind.INVALID)
        self._connection_count += 1
        try:
            async with await self._connect(start) as stream:
                await send(ForwardOutput(connected=start.task_id))
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(_copy_to_client, stream, send)
                    if not await _copy_to_task(stream, receive):
                        nursery.cancel_scope.cancel()
        finally:
            self._connection_count -= 1

    async def _connect(self, start: ForwardStart) -> trio.SocketStream:
        process_id = await self._runtime.init_pid(start.task_id)
        addresses = (*LOOPBACK, start.address) if start.address else LOOPBACK
        try:
            stream = await dial(Path(f"/proc/{process_id}/ns/net"), addresses, start.port)
        except NetworkError as error:
            raise Refused(f"port {start.port} of the task takes no connection ({error})", Kind.NOT_POSSIBLE) from error
        try:
            if await self._runtime.init_pid(start.task_id) != process_id:  # its PID may have been reused
                raise Refused("the task is no longer running", Kind.NOT_POSSIBLE)
        except BaseException:
            await trio.aclose_forcefully(stream)
            raise
        return stream


async def _copy_to_task(stream: trio.SocketStream, receive: Receive) -> bool:
    """Copies data from the client to the task. Returns False if either side broke off."""
    while True:
        message: ForwardInput | None = await receive()
        if message is None:
            return False
        try:
            if message.end:
                await stream.send_eof()
                return True
            await stream.send_all(message.data)
        except trio.BrokenResourceError:
            return False


async def _copy_to_client(stream: trio.SocketStream, send: Send) -> None:
    try:
        while data := await stream.receive_some(CHUNK_BYTES):
            await send(ForwardOutput(data=data))
    except trio.BrokenResourceError as error:
        raise Refused("the task has reset the connection", Kind.UNAVAILABLE) from error
    await send(ForwardOutput(end=True))
