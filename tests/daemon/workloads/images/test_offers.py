"""Layers that the leader offers during a pull: who is told, and what a host with a real containerd keeps of them."""

from __future__ import annotations

from collections import Counter
from pathlib import Path
from types import SimpleNamespace

import grpc
import pytest
import trio

from daemon.agent.images.agent import ImageAgent
from daemon.agent.reports import Reports
from daemon.node.host.disk_space import ImageSpace
from daemon.node.host.view import HostView
from daemon.workloads.images.offers import HOSTS_MAX, Offers
from proto import host_pb2 as host
from proto import objects_pb2 as objects
from proto.process import grpc_trio
from runtime.images.manifests import Blob
from tests.daemon.agent.streams import Stream, failure
from tests.daemon.cluster_model import ClusterModel
from tests.runtime.conftest import containerd, drive, settings, until  # noqa: F401 fixtures
from tests.runtime.images.archives import archive, whole

pytestmark = pytest.mark.root

LAYERS = [Blob("sha256:one", 1, ""), Blob("sha256:two", 2, "")]


class Call:
    """Of TakeLayers. An older host does not know the method."""

    def __init__(self, older: bool) -> None:
        self.older, self.said = older, []

    async def write(self, offered: host.OfferedLayer) -> None:
        if self.older:
            raise failure(grpc.StatusCode.UNIMPLEMENTED)
        self.said.append(offered.digest)

    async def done_writing(self) -> None:
        self.said.append("done")

    def __await__(self):
        yield

    def cancel(self) -> None:
        self.said.append("closed")


@pytest.mark.parametrize("fails", [False, True])
def test_a_few_hosts_hear_of_each_layer_and_of_the_end_of_the_pull(fails: bool) -> None:
    calls = {f"node-host-{number}": Call(older=number == 2) for number in range(1, 9)}
    context = SimpleNamespace(
        store=ClusterModel(8).store,
        identity=SimpleNamespace(node_id="node-host-1"),
        host=lambda node: SimpleNamespace(TakeLayers=lambda: calls[node.meta.id]),
    )

    async def main() -> None:
        offers = Offers(context)
        async with trio.open_nursery() as nursery:
            await nursery.start(offers.run)
            try:
                with offers.of(SimpleNamespace(layers=LAYERS, digest="sha256:image", total_bytes=3)) as offer:
                    for layer in LAYERS:
                        offer(layer)
                        await until(lambda: sum(layer.digest in each.said for each in calls.values()) == 3)  # noqa: B023
                    if fails:
                        raise OSError("the registry is gone")
            except OSError:
                pass
            await until(lambda: sum("closed" in each.said for each in calls.values()) == HOSTS_MAX)
            nursery.cancel_scope.cancel()

    grpc_trio.run(main)
    told = ["sha256:one", "sha256:two", *([] if fails else ["done"]), "closed"]
    assert [each.said for each in calls.values()] == [[], ["closed"], told, told, told, [], [], []]


@pytest.mark.parametrize("outcome", ["pulled", "withdrawn", "no room"])
def test_a_host_reads_offered_layers_once_and_keeps_them_only_with_their_image(
    settings,  # noqa: F811
    tmp_path: Path,
    outcome: str,
) -> None:
    async def body(runtime) -> None:
        (image,) = await runtime.images.load_archive(archive(tmp_path, "offered"))
        digest = image.manifest_digest
        blobs = {each: await whole(runtime, each) for each in await runtime.images.blobs(digest)}
        layers, reads = list(blobs)[2:], Counter()
        await runtime.images.remove(digest)

        class Leader:
            def ReadBlob(self, request: host.ReadBlobRequest) -> Stream:
                reads[request.digest] += 1
                return Stream(blobs[request.digest], None, chunk_bytes=1 << 20)

            async def FindBlobs(self, request: host.FindBlobsRequest, timeout: float) -> host.FindBlobsReply:
                return host.FindBlobsReply(held=request.digests)

        view, room = HostView(), ImageSpace(0 if outcome == "no room" else 100, 0)
        room.folders = [tmp_path]
        leader = objects.Node(meta=objects.Meta(id="leader"), api_port=1)
        view.apply(host.HostState(put=[host.HostItem(key="node/leader", node=leader)]))
        peers = SimpleNamespace(host=lambda *_: Leader())
        agent = ImageAgent(runtime.images, runtime.spaces, view, peers, Reports(), room, "own")
        offered = [
            host.OfferedLayer(digest=each, size_bytes=len(blobs[each]), manifest_digest=digest) for each in layers
        ]

        async def receive() -> host.OfferedLayer | None:
            return offered.pop() if offered else None

        async with trio.open_nursery() as running:
            running.start_soon(agent.run)
            async with trio.open_nursery() as calling:
                calling.start_soon(agent.take_offered, "leader", receive)
                if outcome != "no room":
                    await until(lambda: layers[-1] in reads)
                if outcome == "pulled":
                    known = objects.Image(
                        meta=objects.Meta(name=image.name), manifest_digest=digest, node_ids=["leader"]
                    )
                    view.apply(host.HostState(put=[host.HostItem(key="image/1", image=known)]))
                    agent.changed()
                elif outcome == "withdrawn":
                    while not await runtime.images.held(layers[-1:]):
                        await trio.sleep(0.02)
                    calling.cancel_scope.cancel()
            running.cancel_scope.cancel()
        assert reads[layers[-1]] == (outcome != "no room")
        assert bool(await runtime.images.held(layers[-1:])) == await runtime.images.has(digest) == (outcome == "pulled")

    drive(settings, body)
