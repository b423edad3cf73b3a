"""A call whose stream is refused while it is being sent ends with the server's own words."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import grpc
import pytest
import trio
from google.protobuf.message import Message

from daemon.node.rpc.relay import HOST, host_method, relay
from proto import hands_pb2
from proto.process import grpc_trio
from proto.process.grpc_trio import call

ROUNDS = 60
WORDS = "there is no room for it"


async def refuse(_requests: Any, context: Any) -> Any:
    await context.read()
    await context.abort(grpc.StatusCode.RESOURCE_EXHAUSTED, WORDS)


def handlers() -> grpc.GenericRpcHandler:
    codec: dict[str, Any] = {"request_deserializer": bytes, "response_serializer": bytes}
    return grpc.method_handlers_generic_handler(
        HOST.full_name,
        {
            "CopyTo": grpc.stream_unary_rpc_method_handler(refuse, **codec),
            "Forward": grpc.stream_stream_rpc_method_handler(refuse, **codec),
        },
    )


@pytest.mark.parametrize("method", ["CopyTo", "Forward"])
def test_the_refusal_is_the_server_s(tmp_path: Path, method: str) -> None:
    async def more() -> Message:
        await trio.lowlevel.checkpoint()
        return hands_pb2.CopyToRequest(data=bytes(20_000))

    async def send(_message: Any) -> None:
        raise AssertionError("nothing is answered")

    async def body() -> None:
        server = grpc.aio.server()
        server.add_generic_rpc_handlers((handlers(),))
        server.add_insecure_port(f"unix:{tmp_path}/s")
        await call(server.start())
        channel = grpc.aio.insecure_channel(f"unix:{tmp_path}/s")
        try:
            for _ in range(ROUNDS):
                with trio.fail_after(10):
                    try:
                        await relay(channel, host_method(method), more, send if method == "Forward" else None)
                    except grpc.aio.AioRpcError as error:
                        assert (error.code(), error.details()) == (grpc.StatusCode.RESOURCE_EXHAUSTED, WORDS)
                    else:
                        raise AssertionError("it was refused")
        finally:
            await call(channel.close())
            await call(server.stop(None))

    grpc_trio.run(body)
