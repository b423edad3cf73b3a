"""The senders of a volume's copies."""

from __future__ import annotations

from types import SimpleNamespace

import trio
import trio.testing

from daemon.agent.volumes.replication import Point, Sending
from proto.process.signals import Signal
from proto.storage_pb2 import VolumeCopy
from storage.errors import StorageFailure


class RefusedWhileDropped(Sending):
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
