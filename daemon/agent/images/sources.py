"""Tracks which hosts have which blobs of an image, and reads each blob from a host that has it."""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import AsyncGenerator, Iterator, Sequence
from typing import Any

import grpc
import trio

from daemon.agent import project_file_access
from daemon.agent.images import plan as sources_plan
from daemon.node.host.view import HostView
from daemon.node.rpc.peers import Peers
from proto import host_pb2 as host
from proto import objects_pb2 as objects
from proto.process.grpc_trio import call
from runtime.errors import Unavailable
from runtime.images.manifests import Blob

CALL_S_MAX = 2.0
ASK_AGAIN_S = 1.0  # other hosts get blobs all the time while they fetch the same image
SILENCE_S_MAX = 15.0  # longest pause in a download; the sender may be delayed by its bandwidth limit
BUSY_S_MAX = 1800.0  # longest wait while all hosts that have a blob are busy sending
BUSY_WAIT_S = 0.5


class _Busy(Unavailable):
    pass


class ImageSources:
    """Tracks the sources of one image during one attempt to fetch it."""

    def __init__(
        self, manifest_digest: str, view: HostView, peers: Peers, own_id: str, *, project_files: bool = False
    ) -> None:
        """`project_files` is true if the image holds files of a Compose project, which only some hosts serve to this
        one."""
        self._project_files = project_files
        self._manifest_digest = manifest_digest
        self._view = view
        self._peers = peers
        self._own_id = own_id
        self._layers: list[str] = []
        self._layers_by_host: dict[str, set[str]] = {}  # node id -> its layers, for the hosts that answered
        self._upload_counts: dict[str, int] = {}  # node id -> its uploads in progress, as it last reported
        self._unresponsive_ids: set[str] = set()  # ids of the hosts that did not answer the last query
        self._download_counts: Counter[str] = Counter()  # node id -> this host's downloads from it that are in progress
        self._queried_s = -ASK_AGAIN_S
        self._query_lock = trio.Lock()
        # blob digest -> hosts that sent all of it; if it is read again, their data was corrupt
        self._read_from: dict[str, set[str]] = {}

    @property
    def holders(self) -> set[str]:
        """Returns the other hosts that have the whole image, according to the leader."""
        images = (image for image in self._view.images if image.manifest_digest == self._manifest_digest)
        return {node_id for image in images for node_id in image.node_ids} - {self._own_id}

    async def order(self, layers: Sequence[Blob]) -> Iterator[Blob]:
        """Orders the layers rarest first, by what the other hosts have when each download starts."""
        blobs = {layer.digest: layer for layer in layers}
        if self._project_files:  # a single layer, so no host has just a part
            return iter(blobs.values())
        self._layers = list(blobs)
        await self._query_hosts()
        return (blobs[digest] for digest in sources_plan.rarest_first(blobs, self._layers_by_host, self._own_id))

    async def read(self, digest: str) -> AsyncGenerator[bytes, None]:
        """Yields a blob's bytes, resuming from another host if one fails. The caller must verify them. Raises
        Unavailable."""
        offset = 0
        failures: dict[str, str] = {}
        busy: set[str] = set()
        busy_until_s = trio.current_time() + BUSY_S_MAX
        while True:
            source = await self._source(digest, failures.keys() | busy)
            if source is None and busy and trio.current_time() < busy_until_s:
                await trio.sleep(BUSY_WAIT_S)
                busy.clear()
                continue
            if source is None:
                raise Unavailable(_failure_message(failures, busy))
            self._download_counts[source.meta.id] += 1
            try:
                async with contextlib.aclosing(blob_from(self._peers, source, digest, offset)) as chunks:
                    async for data in chunks:
                        offset += len(data)
                        yield data
            except _Busy:
                busy.add(source.meta.id)
            except Unavailable as error:
                failures[source.meta.id] = str(error)
            else:
                self._read_from.setdefault(digest, set()).add(source.meta.id)
                return
            finally:
                self._download_counts[source.meta.id] -= 1

    async def _source(self, digest: str, excluded: set[str]) -> objects.Node | None:
        await self._query_hosts()
        known_nodes = self._view.nodes
        if self._project_files:
            known_nodes = project_file_access.sources(known_nodes, self._own_id)
        nodes = sources_plan.hosts_to_ask(known_nodes, self.holders, self._own_id)
        local_node = self._view.node(self._own_id) or objects.Node()
        candidates = {
            node.meta.id: node
            for node in nodes
            if node.meta.id not in excluded and self._has_blob(node.meta.id, digest)
        }
        nearby = {node_id for node_id, node in candidates.items() if sources_plan.is_same_zone(local_node, node)}
        sending = {
            node_id: max(self._upload_counts.get(node_id, 0), self._download_counts[node_id]) for node_id in candidates
        }
        chosen = sources_plan.choose(list(candidates), nearby, sending, self._read_from.get(digest, set()))
        return None if chosen is None else candidates[chosen]

    def _has_blob(self, node_id: str, digest: str) -> bool:
        if digest in self._layers and node_id in self._layers_by_host:
            return digest in self._layers_by_host[node_id]
        # For the manifest and configuration, and for hosts that cannot list their layers, trust the leader.
        return node_id in self.holders and (digest not in self._layers or node_id not in self._unresponsive_ids)

    async def _query_hosts(self) -> None:
        async with self._query_lock:
            if not self._layers or trio.current_time() < self._queried_s + ASK_AGAIN_S:
                return
            async with trio.open_nursery() as nursery:
                for node in sources_plan.hosts_to_ask(self._view.nodes, self.holders, self._own_id):
                    nursery.start_soon(self._query_host, node)
            self._queried_s = trio.current_time()

    async def _query_host(self, node: objects.Node) -> None:
        stub: Any = self._peers.host(node.meta.id, node.address, node.api_port)
        request = host.FindBlobsRequest(digests=self._layers)
        self._layers_by_host.pop(node.meta.id, None)
        self._unresponsive_ids.discard(node.meta.id)
        try:
            reply = await call(stub.FindBlobs(request, timeout=CALL_S_MAX))
        except grpc.aio.AioRpcError as error:
            # a host of an earlier version lacks this call, and has all layers or none
            if error.code() is not grpc.StatusCode.UNIMPLEMENTED:
                self._unresponsive_ids.add(node.meta.id)
        else:
            self._layers_by_host[node.meta.id] = set(reply.held)
            self._upload_counts[node.meta.id] = reply.sending


async def blob_from(peers: Peers, node: objects.Node, digest: str, offset: int = 0) -> AsyncGenerator[bytes, None]:
    """Streams a blob from another host, starting at `offset`. Raises Unavailable."""
    stub: Any = peers.host(node.meta.id, node.address, node.api_port)
    stream: Any = stub.ReadBlob(host.ReadBlobRequest(digest=digest, offset_bytes=offset))
    try:
        while True:
            with trio.fail_after(SILENCE_S_MAX):
                reply = await call(stream.read())
            if reply is grpc.aio.EOF:
                return
            yield reply.data
    except trio.TooSlowError:
        raise Unavailable(f"{node.meta.name} has sent nothing for {SILENCE_S_MAX:.0f} s") from None
    except ConnectionAbortedError as error:
        raise Unavailable(f"{node.meta.name} does not send it: {error}") from error
    except grpc.aio.AioRpcError as error:
        if error.code() is grpc.StatusCode.RESOURCE_EXHAUSTED:
            raise _Busy(f"{node.meta.name} is busy with sending") from None
        raise Unavailable(f"{node.meta.name} does not send it: {error.details()}") from error
    finally:
        stream.cancel()


async def holds(view: HostView, peers: Peers, node_id: str, digests: Sequence[str]) -> bool:
    """Returns whether another host confirms that it has all of these blobs."""
    node = view.node(node_id)
    if node is None:
        return False
    stub: Any = peers.host(node_id, node.address, node.api_port)
    try:
        reply = await call(stub.FindBlobs(host.FindBlobsRequest(digests=digests), timeout=CALL_S_MAX))
    except grpc.aio.AioRpcError:
        return False
    return set(digests) <= set(reply.held)


def _failure_message(failures: dict[str, str], busy: set[str]) -> str:
    if failures:
        return "; ".join(failures.values())
    if busy:
        return f"all hosts that hold it have been busy with sending for {BUSY_S_MAX / 60:.0f} minutes"
    return "no host that is up holds it; load or pull it again"
