"""The watchdog is fed while the loops move, and only then."""

from __future__ import annotations

import contextlib
import socket

import pytest
import trio
import trio.testing

from daemon.node.process import watchdog


def test_a_round_that_does_not_end_starves_it(monkeypatch: pytest.MonkeyPatch) -> None:
    async def fed_within(seconds: float) -> bool:
        fed = False
        for _ in range(int(seconds)):
            await trio.sleep(1)
            with contextlib.suppress(BlockingIOError):
                fed |= systemd.recv(100) == b"WATCHDOG=1"
        return fed

    async def main() -> None:
        stalled_s = 0.0
        async with trio.open_nursery() as nursery:
            nursery.start_soon(watchdog.feed, lambda: stalled_s)
            with watchdog.watched("network"):
                assert await fed_within(watchdog.ITERATION_S_MAX + 2)
                assert not await fed_within(30)
            assert await fed_within(10)
            stalled_s = watchdog.ITERATION_S_MAX + 1
            assert not await fed_within(30)
            nursery.cancel_scope.cancel()

    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as systemd:
        systemd.bind("")
        monkeypatch.setenv("NOTIFY_SOCKET", f"@{systemd.getsockname()[1:].decode()}")
        monkeypatch.setenv("WATCHDOG_USEC", "30000000")
        trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
