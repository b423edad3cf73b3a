"""What a host makes of another one's refusal."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import grpc
import pytest
from grpc.aio import AioRpcError, Metadata

from daemon.node.errors import Kind, Refused
from daemon.node.rpc.errors import abort, abort_as, is_removal, removed_refusal
from proto.process import grpc_trio
from proto.process.grpc_trio import call
from proto.rules.metadata import REFUSAL_CODE

DENIED, UNKNOWN = grpc.StatusCode.PERMISSION_DENIED, grpc.StatusCode.NOT_FOUND
RELEASED = "this host was removed from the cluster"  # what release 0.1 sends, and compares


@pytest.mark.parametrize(
    ("status", "details", "code", "removed"),
    [
        (DENIED, "in other words", "removed", True),
        (DENIED, RELEASED, "", True),
        (DENIED, f"{RELEASED}!", "", False),
        (UNKNOWN, RELEASED, "removed", False),
        (DENIED, "this call is for operators", "another", False),
    ],
)
def test_a_host_learns_of_its_removal_by_code_or_from_a_released_leader(
    status: grpc.StatusCode, details: str, code: str, removed: bool
) -> None:
    trailing = Metadata(("fairway-code", code)) if code else Metadata()
    assert is_removal(AioRpcError(status, Metadata(), trailing, details)) == removed


@pytest.mark.parametrize("refused", [Refused("no such node", Kind.NOT_FOUND), removed_refusal()])
def test_a_refusal_that_is_passed_on_stays_the_same(tmp_path: Path, refused: Refused) -> None:
    async def refuse(_request: bytes, context: Any) -> None:
        await abort(context, refused)

    async def forward_to(_request: bytes, context: Any) -> None:
        try:
            await channel.unary_unary("/test/Refuse")(b"")
        except AioRpcError as error:
            await abort_as(context, error)

    async def body() -> None:
        nonlocal channel
        server = grpc.aio.server()
        methods = {"Refuse": refuse, "PassOn": forward_to}
        handlers = {name: grpc.unary_unary_rpc_method_handler(method) for name, method in methods.items()}
        server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("test", handlers),))
        server.add_insecure_port(f"unix:{tmp_path}/s")
        await call(server.start())
        channel = grpc.aio.insecure_channel(f"unix:{tmp_path}/s")
        try:
            for path in ("/test/Refuse", "/test/PassOn"):
                with pytest.raises(AioRpcError) as found:
                    await call(channel.unary_unary(path)(b""))
                error = found.value
                assert error.details() == refused.message, path
                assert dict(error.trailing_metadata())[REFUSAL_CODE] == (refused.code or refused.kind.value), path
                assert is_removal(error) == bool(refused.code), path
        finally:
            await call(channel.close())
            await call(server.stop(None))

    channel: Any = None
    grpc_trio.run(body)
