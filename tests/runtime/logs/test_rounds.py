"""Shared rounds: what they log, and when a stream goes back to its own task."""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from runtime.containerd import fifos
from runtime.logs.format import STAMP_LENGTH
from runtime.logs.live import STREAMS, LiveLog
from runtime.logs.policy import LogPolicy
from runtime.logs.rounds import Rounds

Task = tuple[LiveLog, dict[str, int]]  # with the writing ends


@pytest.fixture
def task(tmp_path: Path) -> Iterator[Task]:
    for stream in STREAMS:
        fifos.make(tmp_path / stream)
    readers = {stream: fifos.FifoReader(tmp_path / stream) for stream in STREAMS}
    writers = {stream: os.open(tmp_path / stream, os.O_WRONLY) for stream in STREAMS}
    live = LiveLog(tmp_path, readers, LogPolicy(1 << 20, 1), writers=True)
    yield live, writers
    live.close()
    for file in (*writers.values(), *(reader.file for reader in readers.values())):
        os.close(file)


@pytest.mark.parametrize("order", [STREAMS, STREAMS[::-1]])
def test_last_lines_keep_the_order_of_their_streams(task: Task, tmp_path: Path, order: tuple[str, str]) -> None:
    live, writers = task

    async def main() -> None:
        rounds = Rounds(trio.CapacityLimiter(1))
        async with trio.open_nursery() as nursery:
            async with trio.open_nursery() as streams:
                for stream in STREAMS:
                    streams.start_soon(rounds.watch, live, stream, live.wake)
                await wait_all_tasks_blocked()
                for stream in order:
                    os.write(writers[stream], b"bye\n")
                    os.close(writers.pop(stream))
                nursery.start_soon(rounds.run)
            nursery.cancel_scope.cancel()

    trio.run(main)
    lines = (tmp_path / "000001.log").read_text().splitlines()
    assert [line[STAMP_LENGTH:] for line in lines] == [f" {stream} bye" for stream in order]


@pytest.mark.parametrize("event", ["tap", "cancel"])
def test_what_happens_during_a_take_waits_for_it(task: Task, event: str, monkeypatch: pytest.MonkeyPatch) -> None:
    live, writers = task
    take, begun, go_on = live.take, threading.Event(), threading.Event()
    returned: list[bytes | None] = []

    def held_take(stream: str) -> bytes:
        begun.set()
        go_on.wait()
        return take(stream)

    async def carry(rounds: Rounds, scope: trio.CancelScope, everything: trio.CancelScope) -> None:
        last = None
        with scope:
            last = await rounds.watch(live, "out", live.wake)
        returned.append(last)
        everything.cancel()

    async def main() -> None:
        rounds, scope = Rounds(trio.CapacityLimiter(1)), trio.CancelScope()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(rounds.run)
            nursery.start_soon(carry, rounds, scope, nursery.cancel_scope)
            await trio.to_thread.run_sync(begun.wait)
            if event == "tap":
                send, receive = trio.open_memory_channel[tuple[str, bytes]](1)
                live.taps[receive] = (send, 1.0)
            else:
                scope.cancel()
            await wait_all_tasks_blocked()
            go_on.set()
            assert not returned

    monkeypatch.setattr(live, "take", held_take)
    os.write(writers["out"], b"one\n")
    trio.run(main)
    assert returned == [b"one\n" if event == "tap" else None]
