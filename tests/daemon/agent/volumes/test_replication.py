"""The senders of a volume's copies."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import cycle
from types import SimpleNamespace
from typing import Any

import grpc
import pytest
import trio
import trio.testing

from daemon.agent.volumes.replication import Point, ReplicationSender
from proto.objects_pb2 import Volume
from proto.process.signals import Signal
from proto.storage_pb2 import VolumeCopy
from storage.errors import StorageFailure


class RefusedWhileDropped(ReplicationSender):
    async def _update(self, sender: object) -> None:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(trio.sleep_forever)
            await trio.testing.wait_all_tasks_blocked()
            self.follow([])
            raise StorageFailure("its claim has ended")


def test_transfer_that_fails_as_its_copy_is_dropped_ends_quietly() -> None:
    async def main() -> list[VolumeCopy]:
        async with trio.open_nursery() as nursery:
            sending = RefusedWhileDropped(SimpleNamespace(changed=Signal()), trio.lowlevel.checkpoint, nursery)
            sending.newest = Point("copy-1", 1)
            sending.follow([VolumeCopy(id="copy", node_id="node")])
        return sending.copies(clean=True)

    assert trio.run(main) == []


class FailingAfterAMinute(ReplicationSender):
    codes: Iterator[grpc.StatusCode]
    attempts = 0

    async def _update(self, sender: Any) -> None:
        self.attempts += 1
        sender.sending_since_s = trio.current_time()
        await trio.sleep(60)
        raise grpc.aio.AioRpcError(next(self.codes), grpc.aio.Metadata(), grpc.aio.Metadata(), "no")


@pytest.mark.parametrize(
    ("codes", "attempts"),
    [
        (["RESOURCE_EXHAUSTED"], 8),
        (["FAILED_PRECONDITION"], 8),
        (["UNAVAILABLE"], 56),
        (["UNAVAILABLE", "UNAVAILABLE", "FAILED_PRECONDITION"], 56),
    ],
)
def test_a_refused_transfer_is_repeated_rarely_but_at_once_for_a_move(codes: list[str], attempts: int) -> None:
    async def main() -> None:
        async with trio.open_nursery() as nursery:
            role = SimpleNamespace(changed=Signal(), volume=Volume())
            sending = FailingAfterAMinute(role, trio.lowlevel.checkpoint, nursery)
            sending.codes, sending.newest = cycle(grpc.StatusCode[each] for each in codes), Point("copy-1", 1)
            sending.follow([VolumeCopy(id="copy", node_id="node")])
            await trio.sleep(3615)
            assert sending.attempts == attempts
            sending.try_again()
            await trio.testing.wait_all_tasks_blocked()
            assert sending.attempts == attempts + 1
            sending.follow([])

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0.01))
