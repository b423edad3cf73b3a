"""Forwards unary and streaming calls to another host, with backpressure."""

from __future__ import annotations

from typing import Any

import grpc
import trio

from daemon.node.errors import Kind, Refused
from daemon.node.rpc.service import HOST, Method, Receive, Send
from proto.process.grpc_trio import call, with_server_status

GONE = "the other host no longer answers"
_STREAM = {False: "unary", True: "stream"}


def host_method(name: str) -> Method:
    """Returns the method `name` of the host-to-host service."""
    return Method(HOST.methods_by_name[name], f"/{HOST.full_name}/{name}")


def with_first(first: Any, receive: Receive) -> Receive:
    """Returns a Receive that returns `first` and then the messages of `receive`."""
    pending_messages = [first]

    async def receive_next() -> Any:
        return pending_messages.pop() if pending_messages else await receive()

    return receive_next


async def relay(
    channel: grpc.aio.Channel, method: Method, request: Any, send: Send | None = None, **options: Any
) -> Any:
    """Forwards one call. `request` is the request, or a Receive if the method takes a stream.

    Streamed replies go to `send`. Otherwise the reply is returned, possibly before the request stream ends. Raises
    AioRpcError with the other host's refusal, or Refused if that host is gone.
    """
    client_streaming = method.descriptor.client_streaming
    server_streaming = method.descriptor.server_streaming
    try:
        start_call = getattr(channel, f"{_STREAM[client_streaming]}_{_STREAM[server_streaming]}")(
            method.path,
            request_serializer=lambda message: message.SerializeToString(),
            response_deserializer=method.reply_class.FromString,
        )
        call_object: Any = (
            with_server_status(start_call(**options)) if client_streaming else start_call(request, **options)
        )
    except grpc.aio.UsageError as error:  # the channel to a host is closed when that host is removed
        raise Refused(GONE, Kind.UNAVAILABLE) from error
    reply = None
    failure = None
    try:
        async with trio.open_nursery() as nursery:
            if client_streaming:
                nursery.start_soon(_send_requests, call_object, request)
            try:
                if send is None:
                    reply = await call(call_object)
                else:
                    while (message := await call(call_object.read())) is not grpc.aio.EOF:
                        await send(message)
            except Exception as error:  # caught here, because the nursery would wrap it in an ExceptionGroup
                failure = error
            nursery.cancel_scope.cancel()
    finally:
        call_object.cancel()
    if isinstance(failure, ConnectionAbortedError):
        raise Refused(GONE, Kind.UNAVAILABLE) from failure
    if failure is not None:
        raise failure
    return reply


async def _send_requests(stream: Any, receive: Receive) -> None:
    while (message := await receive()) is not None:
        try:
            await call(stream.write(message))
        except (grpc.aio.UsageError, grpc.aio.AioRpcError, ConnectionAbortedError):
            return  # the call has ended; the reader of its replies gets the reason
    try:
        await call(stream.done_writing())
    except (grpc.aio.UsageError, grpc.aio.AioRpcError, ConnectionAbortedError):
        return
