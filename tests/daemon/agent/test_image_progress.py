"""What tasks that wait for an image say of it."""

from __future__ import annotations

from collections.abc import AsyncIterator
from types import SimpleNamespace
from typing import Any

import pytest
import trio
import trio.testing

from daemon.agent.images.agent import ImageAgent
from daemon.agent.images.sources import ImageSources
from daemon.agent.reports import Reports
from daemon.agent.task_failure import TaskFailure
from daemon.node.host.disk_space import ImageSpace
from daemon.node.host.view import HostView
from proto import objects_pb2 as objects
from proto.host_pb2 import HostItem, HostState
from runtime.images.unpack import LayerProgress

MIB = 1 << 20


class SlowStore:
    def __init__(self) -> None:
        self.held: list[Any] = []
        self.layer: LayerProgress | None = None

    async def has(self, digest: str) -> bool:
        return bool(self.held)

    async def list(self) -> list[Any]:
        return self.held

    async def import_blobs(self, name: str, digest: str, fetch: Any, **_: Any) -> Any:
        async for _chunk in fetch("layer"):
            await trio.sleep(1)
        self.held = [SimpleNamespace(manifest_digest=digest, size_bytes=0)]
        return self.held[0]

    async def unpack(self, digest: str) -> None:
        self.layer = LayerProgress(1, 2, 99 * MIB)
        await trio.sleep(10)

    def unpacking(self, digest: str) -> LayerProgress | None:
        return self.layer


def test_every_task_that_waits_for_an_image_tells_its_progress(monkeypatch: pytest.MonkeyPatch) -> None:
    async def read(_: ImageSources, blob: str) -> AsyncIterator[bytes]:
        for _chunk in range(100):
            yield bytes(MIB)

    async def main() -> None:
        view = HostView()
        image = objects.Image(manifest_digest="big", size_bytes=100 * MIB, node_ids=["other"])
        view.apply(HostState(put=[HostItem(key="image/big", image=image)]))
        agent = ImageAgent(SlowStore(), None, view, None, Reports(), ImageSpace(100, 0), "own")  # type: ignore[arg-type]
        async with trio.open_nursery() as nursery:
            for steps in told:
                nursery.start_soon(agent.ensure, "big", "big:1", steps.append)

    monkeypatch.setattr(ImageSources, "read", read)
    told: list[list[str]] = [[], []]
    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))
    fetching = [f"fetching image big:1: {percent}% of 100 MiB" for percent in range(0, 101, 10)]
    for steps in told:
        assert list(dict.fromkeys(steps))[-12:] == [*fetching, "unpacking image big:1: layer 1 of 2 (99 MiB)"]


def test_an_image_that_no_host_has_fails_the_task() -> None:
    agent = ImageAgent(SlowStore(), None, HostView(), None, Reports(), ImageSpace(100, 0), "own")  # type: ignore[arg-type]
    with pytest.raises(TaskFailure, match="no host holds it"):
        trio.run(agent.ensure, "big", "big:1", print)
