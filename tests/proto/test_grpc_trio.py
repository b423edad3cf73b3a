"""The bridge between trio and grpc.aio."""

from __future__ import annotations

import asyncio
import socket

import grpc
import pytest
import trio
import trio.testing

from proto.process import grpc_trio


def test_a_call_that_has_ended_already_is_an_aborted_connection() -> None:
    """grpc.aio has an error of its own for it, which nobody expects: it ended the daemon."""

    async def write() -> None:
        raise asyncio.InvalidStateError("RPC already finished.")

    async def body() -> None:
        with pytest.raises(ConnectionAbortedError, match="RPC already finished"):
            await grpc_trio.call(write())

    grpc_trio.run(body)


def test_a_call_whose_channel_is_closed_fails_as_unavailable() -> None:
    """A host closes all its channels when its address changes."""

    async def ask(channel: grpc.aio.Channel) -> None:
        with pytest.raises(grpc.aio.AioRpcError, match="the connection was closed") as raised:
            await grpc_trio.call(channel.unary_unary("/none/Ask")(b"", wait_for_ready=True, timeout=60))
        assert raised.value.code() is grpc.StatusCode.UNAVAILABLE

    async def body(port: int) -> None:
        channel = grpc.aio.insecure_channel(f"127.0.0.1:{port}", [("grpc.enable_http_proxy", 0)])
        async with trio.open_nursery() as nursery:
            nursery.start_soon(ask, channel)
            await trio.testing.wait_all_tasks_blocked()
            await grpc_trio.call(channel.close(None))

    with socket.create_server(("127.0.0.1", 0)) as silent:
        grpc_trio.run(body, silent.getsockname()[1])


def test_the_guest_waits_without_a_thread(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr("trio._core._run.start_thread_soon")
    assert grpc_trio.run(_wait_for_both_sides) == "woken"


def test_a_trio_with_other_internals_waits_in_its_own_way(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("proto.process.trio_guest._Guest", lambda _, tick: tick.unknown)
    assert grpc_trio.run(_wait_for_both_sides) == "woken"


async def _wait_for_both_sides() -> str:
    await trio.sleep(0.01)
    return await grpc_trio.call(asyncio.sleep(0.01, "woken"))


@pytest.mark.parametrize(("needed_s", "grace_s", "finishes"), [(0.01, 60, True), (60, 0.01, False)])
def test_a_cancelled_call_may_finish_within_its_grace(needed_s: float, grace_s: float, finishes: bool) -> None:
    """A cancelled write of grpc.aio stays under way, and makes the next one fail."""
    finished = []

    async def write() -> None:
        await asyncio.sleep(needed_s)
        finished.append(True)

    async def body() -> None:
        with trio.move_on_after(0) as scope:
            await grpc_trio.call(write(), grace_s)
            await trio.lowlevel.checkpoint()
        assert scope.cancelled_caught and bool(finished) == finishes

    grpc_trio.run(body)
