"""Files of a project are read by voters and by the hosts of its tasks, and by no other host."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterable
from typing import Any

import pytest
import trio
import trio.testing

from daemon.agent import project_file_access as access
from daemon.node.errors import Kind, Refused
from daemon.workloads.images.blob_sending import BlobSender
from proto import host_pb2 as host
from proto import objects_pb2 as objects
from proto.formats.shipped_files import image_name
from raft.store import Store
from raft.transaction import TransactionBuilder

FILES, OTHERS, LAYER = (f"sha256:{letter * 64}" for letter in "abc")
VOTER, WORKER = objects.NODE_ROLE_VOTER, objects.NODE_ROLE_WORKER


def node(name: str, role: objects.NodeRole.ValueType) -> objects.Node:
    return objects.Node(meta=objects.Meta(id=name, name=name), role=role)


def task(name: str, node_id: str, digest: str, address: str = "10.1.0.2") -> objects.Task:
    made = objects.Task(meta=objects.Meta(id=name, name=name), node_id=node_id, address=address)
    made.spec.container.mounts.add(target="/etc/app", shipped=objects.ShippedFiles(digest=digest, source="./conf"))
    return made


NODES = [node("voter", VOTER), node("busy", WORKER), node("past", WORKER), node("idle", WORKER)]


def store_of(objects_: Iterable[Any]) -> Store:
    store, builder = Store(), TransactionBuilder()
    for each in objects_:
        builder.create(each)
    store.apply(builder.build("t", "test", 1), 1)
    return store


def test_a_worker_reads_only_what_its_own_tasks_mount() -> None:
    store = store_of([*NODES, task("t1", "busy", FILES), task("t2", "past", FILES, address="")])
    readers = {name for name in ("voter", "busy", "past", "idle", "removed") if access.may_read(store, name, FILES)}
    assert readers == {"voter", "busy"}
    assert not access.may_read(store, "busy", OTHERS)


def test_workers_ask_voters_and_voters_ask_all() -> None:
    assert [each.meta.id for each in access.sources(NODES, "idle")] == ["voter", "idle"]
    assert access.sources(NODES, "voter") == NODES


def test_a_worker_drops_files_only_where_a_voter_holds_them() -> None:
    image = objects.Image(meta=objects.Meta(name=image_name(FILES)), manifest_digest=FILES, node_ids=["busy", "idle"])
    assert not access.kept_by_others(image, NODES, "idle")
    image.node_ids.append("voter")
    assert access.kept_by_others(image, NODES, "idle")
    assert not access.kept_by_others(image, NODES, "voter")
    image.meta.name = "docker.io/library/redis:latest"
    assert not access.kept_by_others(image, NODES, "idle")


class Blobs:
    """What of ImageStore is asked: a layer of an image, and one of project files."""

    async def held(self, digests: Iterable[str]) -> dict[str, str]:
        known = {LAYER: "", FILES: FILES}
        return {digest: known[digest] for digest in digests if digest in known}

    async def read_blob(self, digest: str, _offset: int) -> AsyncGenerator[bytes, None]:
        yield digest.encode()


def test_blobs_of_project_files_are_refused_to_a_host_without_such_a_task() -> None:
    readers = {"busy"}
    images: Any = Blobs()
    sending = BlobSender(images, 0, lambda reader, files: files == FILES and reader in readers)
    sent: list[bytes] = []

    async def send(reply: host.ReadBlobReply) -> None:
        sent.append(reply.data)

    async def body() -> None:
        asked = host.FindBlobsRequest(digests=[FILES, LAYER, OTHERS])
        assert set((await sending.find(asked, "busy")).held) == {FILES, LAYER}
        assert set((await sending.find(asked, "idle")).held) == {LAYER}
        await sending.send(host.ReadBlobRequest(digest=FILES), "busy", send)
        await sending.send(host.ReadBlobRequest(digest=LAYER), "idle", send)
        assert sent == [FILES.encode(), LAYER.encode()]
        with pytest.raises(Refused) as refused:
            await sending.send(host.ReadBlobRequest(digest=FILES), "idle", send)
        assert refused.value.kind is Kind.DENIED and len(sent) == 2
        async with trio.open_nursery() as nursery:  # this host hears of the task a little later
            nursery.start_soon(sending.send, host.ReadBlobRequest(digest=FILES), "idle", send)
            await trio.sleep(1)
            readers.add("idle")
        assert len(sent) == 3

    trio.run(body, clock=trio.testing.MockClock(autojump_threshold=0))
