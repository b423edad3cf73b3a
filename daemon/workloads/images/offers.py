"""Offers each layer to a few other hosts as soon as the leader has pulled it.

Those hosts then have most of the image when the pull ends, and are sources for the rest of the cluster. It is only a
head start: whatever fails here, hosts fetch what they lack once the image is in the cluster's state.
"""

from __future__ import annotations

import contextlib
import logging
from collections.abc import Callable, Iterator
from typing import Any

import grpc
import trio

from daemon.leader.context import VoterContext
from daemon.state.images import is_on_demand, keeps_all_images
from proto import objects_pb2 as objects
from proto.host_pb2 import OfferedLayer
from proto.process.grpc_trio import call
from raft.cluster_level import feature_level_of
from runtime.images.manifests import Blob, Manifest

logger = logging.getLogger(__name__)

HOSTS_MAX = 4  # hosts that get offers; they share the leader's network link
AFTER_PULL_S_MAX = 3600.0  # how long a host may take for the remaining layers after the pull


class Offers:
    """Sends the offers from its `run` task.

    The gRPC calls outlast the pull, because a host keeps offered layers only while its call is open.
    """

    def __init__(self, context: VoterContext) -> None:
        self._context = context
        self._nursery: trio.Nursery | None = None

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Runs the offer calls until cancelled."""
        async with trio.open_nursery() as self._nursery:
            task_status.started()
            await trio.sleep_forever()

    @contextlib.contextmanager
    def of(self, manifest: Manifest) -> Iterator[Callable[[Blob], None]]:
        """Wraps a pull and its commit, and yields the function that offers a layer. An error withdraws all offers."""
        assert self._nursery is not None
        own_id = self._context.identity.node_id
        nodes = self._context.store.table(objects.Node)
        ready = [node for node in nodes if node.state == objects.NODE_STATE_READY and node.meta.id != own_id]
        if is_on_demand(feature_level_of(self._context.store), len(nodes)):
            ready = list(filter(keeps_all_images, ready))
        with contextlib.ExitStack() as stack:
            queues = []
            scopes = []
            for node in ready[:HOSTS_MAX]:
                queue, pending_layers = trio.open_memory_channel[OfferedLayer](len(manifest.layers))
                queues.append(stack.enter_context(queue))
                scopes.append(trio.CancelScope())
                self._nursery.start_soon(self._offer, node, pending_layers, scopes[-1])

            def offer(layer: Blob) -> None:
                offered = OfferedLayer(digest=layer.digest, size_bytes=layer.size_bytes)
                offered.manifest_digest = manifest.digest
                offered.image_size_bytes = manifest.total_bytes
                for queue in queues:
                    with contextlib.suppress(trio.BrokenResourceError):  # that host has declined
                        queue.send_nowait(offered)

            try:
                yield offer
            except BaseException:
                for scope in scopes:
                    scope.cancel()
                raise

    async def _offer(
        self, node: objects.Node, pending_layers: trio.MemoryReceiveChannel[OfferedLayer], scope: trio.CancelScope
    ) -> None:
        stream: Any = None
        with pending_layers, scope:
            try:
                async for offered in pending_layers:
                    if stream is None:
                        stub: Any = self._context.host(node)
                        stream = stub.TakeLayers()
                    await call(stream.write(offered))
                if stream is not None:
                    scope.relative_deadline = AFTER_PULL_S_MAX
                    await call(stream.done_writing())
                    await call(stream)
            except (grpc.aio.AioRpcError, grpc.aio.UsageError, ConnectionAbortedError) as error:
                logger.debug("%s takes no layers in advance: %s", node.meta.name, error)
            finally:
                if stream is not None:
                    stream.cancel()
