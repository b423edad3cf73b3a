"""Serves the image layers that hosts fetch from each other."""

from __future__ import annotations

from daemon.agent.images.agent import ImageAgent
from daemon.node.rpc.caller import Caller, require_node
from daemon.node.rpc.service import Receive, Send
from daemon.workloads.images.blob_sending import BlobSender
from proto import host_pb2 as host


class ImagesApi:
    def __init__(self, blobs: BlobSender, images: ImageAgent) -> None:
        self._blobs = blobs
        self._images = images

    async def read_blob(self, request: host.ReadBlobRequest, caller: Caller, send: Send) -> None:
        await self._blobs.send(request, require_node(caller), send)

    async def find_blobs(self, request: host.FindBlobsRequest, caller: Caller) -> host.FindBlobsReply:
        return await self._blobs.find(request, require_node(caller))

    async def take_layers(self, receive: Receive, caller: Caller) -> host.TakeLayersReply:
        """Accepts the layers of an image that the calling host offers to this one."""
        await self._images.take_offered(require_node(caller), receive)
        return host.TakeLayersReply()
