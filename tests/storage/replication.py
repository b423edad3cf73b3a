"""Sends a volume to its copy."""

from __future__ import annotations

import trio

from proto.storage_pb2 import CopyHeader
from storage.errors import StorageFailure

ONE, TWO, THREE = (f"copy-00000{number}" for number in (1, 2, 3))


async def send(source, target, point, parent="", whole=True):
    await source.driver.mark(point)
    data = (await trio.run_process(source.driver.sender(point, parent), capture_stdout=True)).stdout

    async def stream():
        yield data if whole else data[: len(data) // 2]
        if not whole:
            raise StorageFailure("broke off")

    await target.receive(CopyHeader(point=point, parent=parent), stream(), ())
    return len(data)
