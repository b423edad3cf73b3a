"""Writes to containerd's content store."""

from __future__ import annotations

import hashlib
from collections.abc import AsyncGenerator

import pytest
import trio

from proto import containerd_pb2 as api
from runtime.images import content
from runtime.images.content_files import SIZE_BYTES_MIN
from runtime.images.manifests import Blob
from runtime.model import RuntimeSettings
from runtime.runtime import Runtime
from tests.runtime.conftest import drive

pytestmark = pytest.mark.root

REFERENCE = "fairway-held"
HELD_S = 0.3


def test_a_write_waits_until_containerd_has_let_go_of_an_earlier_one(
    settings: RuntimeSettings, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(content, "_reference", lambda blob: REFERENCE)
    data = b"locked" * SIZE_BYTES_MIN

    async def chunks() -> AsyncGenerator[bytes, None]:
        yield data

    async def body(runtime: Runtime) -> bool:
        connection = runtime._connection
        store = content.ContentStore(connection)
        blob = Blob(f"sha256:{hashlib.sha256(data).hexdigest()}", len(data), "")

        async def hold(task_status: trio.TaskStatus[None]) -> None:
            async with connection.exchange("content.v1.Content/Write", api.WriteContentResponse) as send:
                await send(api.WriteContentRequest(ref=REFERENCE, total=blob.size_bytes, expected=blob.digest))
                task_status.started()
                await trio.sleep(HELD_S)

        await runtime.wait_healthy()
        async with connection.lease() as lease, trio.open_nursery() as nursery:
            await nursery.start(hold)
            await store.write(blob, chunks(), lease)
            return await store.has(blob.digest)

    assert drive(settings, body)
