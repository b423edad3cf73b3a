"""Sends image blobs to other hosts, a few at a time and within the configured bandwidth.

Any host may read images. Only authorised hosts may read *project files*, which are files from an app's Compose folder
that are stored like images.
"""

from __future__ import annotations

import contextlib
from collections.abc import AsyncIterator, Callable

import trio

from daemon.node.errors import Kind, Refused
from daemon.node.rpc.service import Send
from daemon.node.runtime_failures import as_refusal
from proto import host_pb2 as host
from runtime.errors import RuntimeFailure
from runtime.images.store import ImageStore

SENDS_AT_ONCE_MAX = 8
SENDS_WAITING_MAX = 64
TURN_WAIT_S_MAX = 5.0  # a reader that waits longer is refused, and tries another host
DIGESTS_ASKED_MAX = 1_000
TASK_WAIT_S_MAX = 5.0  # the reader may learn of its new task before this host does
TASK_POLL_S = 0.1


class Bandwidth:
    """Limits the bytes per second, first come first served. A limit of 0 means none."""

    def __init__(self, bytes_per_second: int) -> None:
        self._bytes_per_second = bytes_per_second
        self._free_at_s = 0.0

    async def wait_to_send(self, count: int) -> None:
        """Returns when `count` further bytes may be sent."""
        if not self._bytes_per_second:
            return
        begin_s = max(trio.current_time(), self._free_at_s)
        self._free_at_s = begin_s + count / self._bytes_per_second
        await trio.sleep_until(begin_s)


class BlobSender:
    """Serves this host's blobs, for the lifetime of the daemon."""

    def __init__(self, images: ImageStore, bytes_per_second_max: int, may_read: Callable[[str, str], bool]) -> None:
        """`may_read(node id, manifest digest)` returns whether a host may read these project files."""
        self._images = images
        self._may_read = may_read
        self._bandwidth = Bandwidth(bytes_per_second_max)
        self._slots = trio.Semaphore(SENDS_AT_ONCE_MAX)

    async def find(self, request: host.FindBlobsRequest, reader: str) -> host.FindBlobsReply:
        """Returns which of the blobs are here and readable by the host `reader`. Raises Refused."""
        if len(request.digests) > DIGESTS_ASKED_MAX:
            raise Refused(f"more than {DIGESTS_ASKED_MAX} blobs are asked for at once")
        try:
            files_by_digest = await self._images.held(request.digests)
        except RuntimeFailure as error:
            raise as_refusal(error) from error
        send_count = SENDS_AT_ONCE_MAX - self._slots.value + self._slots.statistics().tasks_waiting
        readable = [
            digest
            for digest, files_digest in files_by_digest.items()
            if not files_digest or self._may_read(reader, files_digest)
        ]
        return host.FindBlobsReply(held=readable, sending=send_count)

    async def send(self, request: host.ReadBlobRequest, reader: str, send: Send) -> None:
        """Streams a blob from an offset. Raises Refused: EXHAUSTED if too many others are reading, DENIED if the
        host `reader` may not read it."""
        try:
            await self._check(request.digest, reader)
            async with (
                self._transfer_slot(),
                contextlib.aclosing(self._images.read_blob(request.digest, request.offset_bytes)) as chunks,
            ):
                async for data in chunks:
                    await self._bandwidth.wait_to_send(len(data))
                    await send(host.ReadBlobReply(data=data))
        except RuntimeFailure as error:
            raise as_refusal(error) from error

    async def _check(self, digest: str, reader: str) -> None:
        # `held` maps each local blob to the manifest digest of the project files that it belongs to, if any.
        files_digest = (await self._images.held([digest])).get(digest)
        if not files_digest:
            return
        deadline_s = trio.current_time() + TASK_WAIT_S_MAX
        while not self._may_read(reader, files_digest):
            if trio.current_time() >= deadline_s:
                raise Refused("these are files of a project, and no task of the calling host mounts them", Kind.DENIED)
            await trio.sleep(TASK_POLL_S)

    @contextlib.asynccontextmanager
    async def _transfer_slot(self) -> AsyncIterator[None]:
        busy_error = Refused("this host sends as many blobs as it does at a time", Kind.EXHAUSTED)
        if self._slots.statistics().tasks_waiting >= SENDS_WAITING_MAX:
            raise busy_error
        with trio.move_on_after(TURN_WAIT_S_MAX) as timeout:
            await self._slots.acquire()
        if timeout.cancelled_caught:
            raise busy_error
        try:
            yield
        finally:
            self._slots.release()
