"""Serves client-streaming calls through a WebSocket, because browsers cannot stream a request over HTTP.

Each binary message is one serialized message of the call. A text message from the client ends its stream. The server's
last message is text, the same JSON that ends a stream of the Connect protocol. An `Upstream` is the signed-in user's
connection to the cluster's gRPC API.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import trio

from web.connect import end_of_stream
from web.failure import Failure
from web.methods import Method
from web.request import Request
from web.upstream import Call, Upstream

PROTOCOL = "fairway.v1"
MESSAGE_BYTES_MAX = 4 << 20
QUEUED_MESSAGES_MAX = 8
LINGER_S = 0.5  # closing while the client still sends resets the connection, which may lose the last message


async def serve_websocket(request: Request, method: Method, upstream: Upstream) -> None:
    await _accept(request)
    send_channel, receive_channel = trio.open_memory_channel[bytes](QUEUED_MESSAGES_MAX)
    token = trio.lowlevel.current_trio_token()

    def messages() -> Iterator[bytes]:
        """Yields the client's messages. It runs in a gRPC thread."""
        with contextlib.suppress(trio.EndOfChannel, trio.ClosedResourceError, trio.RunFinishedError, trio.Cancelled):
            while True:
                yield trio.from_thread.run(receive_channel.receive, trio_token=token)

    async def read() -> None:
        while (event := await request.receive())["type"] == "websocket.receive":
            if event.get("bytes") is None:
                send_channel.close()
                continue
            with contextlib.suppress(trio.ClosedResourceError):
                await send_channel.send(event["bytes"])
        nursery.cancel_scope.cancel()

    async def deliver(reply: bytes) -> None:
        await request.send({"type": "websocket.send", "bytes": reply})

    failure = None
    with receive_channel:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(read)
            try:
                await upstream.call(Call(method, request.query.get("tenant", "")), messages(), deliver)
            except Failure as error:
                failure = error
            nursery.cancel_scope.cancel()
    await _end(request, failure)


async def refuse_websocket(request: Request, failure: Failure) -> None:
    """Sends a failure after the handshake, because a page cannot read the status of a failed handshake."""
    if not request.has_begun:
        await _accept(request)
    await _end(request, failure)


async def _accept(request: Request) -> None:
    request.has_begun = True
    await request.receive()
    is_offered = PROTOCOL in request.subprotocols
    await request.send({"type": "websocket.accept", "subprotocol": PROTOCOL if is_offered else None})


async def _end(request: Request, failure: Failure | None) -> None:
    await request.send({"type": "websocket.send", "text": end_of_stream(failure)})
    with trio.move_on_after(LINGER_S):
        while (await request.receive())["type"] == "websocket.receive":
            pass
    await request.end({"type": "websocket.close", "code": 1000})
