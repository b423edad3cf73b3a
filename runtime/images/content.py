"""Reads and writes blobs in containerd's content store. Writes are leased and verified."""

from __future__ import annotations

import contextlib
import errno
import random
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping
from typing import Any, BinaryIO

import trio

from proto import containerd_pb2 as api
from runtime.containerd.connection import Connection
from runtime.errors import AlreadyExists, InvalidImage, NoSpace, NotFound, NotPossible, RuntimeFailure, Unavailable
from runtime.images import manifests as image_model
from runtime.images.content_files import SIZE_BYTES_MIN, ContentFiles
from runtime.images.manifests import Blob

CHUNK_BYTES_MAX = 256 * 1024  # per message; measured to be a third faster than 1 MiB
READ_AHEAD_MAX = 8  # chunks that are buffered while containerd writes
FILE_CHUNK_BYTES = 1 << 20  # per read or write
ABORT_WAIT_MS = 5_000
LOCKED_WAIT_MS_MAX = 10_000
LOCKED_POLL_MS = 50
Exchange = Callable[[api.WriteContentRequest], Awaitable[api.WriteContentResponse]]
_METHOD = "content.v1.Content/Write"
_WRITE = api.WriteContentRequest.Action.WRITE
_COMMIT = api.WriteContentRequest.Action.COMMIT


class ContentStore:
    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._files = ContentFiles(connection)

    async def has(self, digest: str) -> bool:
        return await self.labels(digest) is not None

    async def labels(self, digest: str) -> Mapping[str, str] | None:
        """Returns the blob's labels, or None if it is missing."""
        request = api.ContentInfoRequest(digest=digest)
        try:
            reply = await self._connection.unary("content.v1.Content/Info", request, api.ContentInfoResponse)
        except NotFound:
            return None
        return reply.info.labels

    async def read(self, digest: str, offset_bytes: int = 0) -> AsyncGenerator[bytes, None]:
        """Yields the blob's bytes from an offset. Raises NotFound."""
        file = await self._files.opened(digest)
        if file is not None and await self.has(digest):  # the blob must also exist in our containerd namespace
            with file:
                file.seek(offset_bytes)
                while data := await trio.to_thread.run_sync(file.read, FILE_CHUNK_BYTES):
                    yield data
            return
        request = api.ReadContentRequest(digest=digest, offset=offset_bytes)
        replies = self._connection.read("content.v1.Content/Read", request, api.ReadContentResponse)
        async with contextlib.aclosing(replies):
            async for reply in replies:
                yield reply.data

    async def read_document(self, digest: str) -> bytes:
        """Reads a small blob into memory."""
        data = b""
        async with contextlib.aclosing(self.read(digest)) as chunks:
            async for chunk in chunks:
                data += chunk
                if len(data) > image_model.DOCUMENT_BYTES_MAX:
                    raise InvalidImage(f"blob {digest} is larger than a document may be")
        return data

    async def write(
        self,
        blob: Blob,
        chunks: AsyncGenerator[bytes, None],
        lease: str,
        labels: Mapping[str, str] | None = None,
    ) -> None:
        """Stores a blob unless it exists. Raises NoSpace, or InvalidImage if the bytes do not match."""
        reference = _reference(blob)
        try:
            async with contextlib.aclosing(chunks):
                file = await self._begin(reference, blob, lease)
                if file is not None:
                    await self._write_file(file, reference, blob, chunks, lease, labels or {})
                else:
                    await self._write(reference, blob, chunks, lease, labels or {})
        except AlreadyExists:
            return  # containerd has added the existing blob to the lease
        except BaseException:
            with trio.move_on_after(ABORT_WAIT_MS / 1000, shield=True):
                await self._abort(reference)
            raise

    async def held(self, blob: Blob, lease: str) -> bool:
        """Returns whether the blob exists, and if so adds it to the lease."""
        reference = _reference(blob)
        try:
            await self._open(reference, blob, lease)
        except AlreadyExists:
            return True
        await self._abort(reference)
        return False

    async def _open(self, reference: str, blob: Blob, lease: str) -> None:
        request = api.WriteContentRequest(ref=reference, total=blob.size_bytes, expected=blob.digest)

        async def begin() -> None:
            async with self._connection.exchange(_METHOD, api.WriteContentResponse, lease=lease) as send:
                await send(request)

        await self._when_unlocked(begin)

    async def _when_unlocked(self, step: Callable[[], Awaitable[None]]) -> None:
        """Retries `step` on UNAVAILABLE, since containerd keeps a write locked briefly after its stream ends."""
        deadline = trio.current_time() + LOCKED_WAIT_MS_MAX / 1000
        while True:
            try:
                return await step()
            except Unavailable:
                if trio.current_time() > deadline or not await self._connection.answers():
                    raise
            await trio.sleep(LOCKED_POLL_MS / 1000)

    async def _begin(self, reference: str, blob: Blob, lease: str) -> BinaryIO | None:
        """Starts a write and returns its file, or None if the data must go through gRPC."""
        if blob.size_bytes < SIZE_BYTES_MIN:
            return None
        await self._open(reference, blob, lease)
        return await self._files.begun(reference)

    async def _abort(self, reference: str) -> None:
        # If this fails, the write never started or is removed with the lease.
        with contextlib.suppress(RuntimeFailure):
            await self._connection.do("content.v1.Content/Abort", api.AbortContentRequest(ref=reference))

    async def label(self, digest: str, labels: Mapping[str, str]) -> None:
        """Sets these labels and leaves others as they are."""
        request = api.UpdateContentRequest(info=api.ContentInfo(digest=digest, labels=labels))
        request.update_mask.paths.extend(f"labels.{name}" for name in labels)
        await self._connection.do("content.v1.Content/Update", request)

    async def _write_file(
        self,
        file: BinaryIO,
        reference: str,
        blob: Blob,
        chunks: AsyncIterator[bytes],
        lease: str,
        labels: Mapping[str, str],
    ) -> None:
        """Writes the blob directly to containerd's file. containerd verifies it on commit."""
        offset = 0
        batch = list[bytes]()
        batch_bytes = 0
        with file:
            async with _read_ahead(chunks) as prefetched_chunks:
                async for chunk in prefetched_chunks:
                    offset += len(chunk)
                    _check_size(blob, offset)
                    batch.append(chunk)
                    batch_bytes += len(chunk)
                    if batch_bytes >= FILE_CHUNK_BYTES:
                        await trio.to_thread.run_sync(_append, file, batch)
                        batch = []
                        batch_bytes = 0
            await trio.to_thread.run_sync(_append, file, batch)
        _check_size(blob, offset, complete=True)

        async def commit() -> None:
            async with self._connection.exchange(_METHOD, api.WriteContentResponse, lease=lease) as send:
                await self._commit(send, reference, blob, labels)

        await self._when_unlocked(commit)

    async def _write(
        self, reference: str, blob: Blob, chunks: AsyncIterator[bytes], lease: str, labels: Mapping[str, str]
    ) -> None:
        offset = 0
        fields: dict[str, Any] = {"ref": reference, "total": blob.size_bytes, "expected": blob.digest}
        async with (
            self._connection.exchange(_METHOD, api.WriteContentResponse, lease=lease) as send,
            _read_ahead(chunks) as prefetched_chunks,
        ):
            async for chunk in prefetched_chunks:
                _check_size(blob, offset + len(chunk))
                view = memoryview(chunk)
                for start in range(0, len(chunk), CHUNK_BYTES_MAX):
                    data = bytes(view[start : start + CHUNK_BYTES_MAX])
                    # Wait for each reply, since grpc.aio loses the status if a write hits a closed stream.
                    await send(api.WriteContentRequest(action=_WRITE, offset=offset, data=data, **fields))
                    offset += len(data)
            _check_size(blob, offset, complete=True)
            await self._commit(send, reference, blob, labels)

    async def _commit(self, send: Exchange, reference: str, blob: Blob, labels: Mapping[str, str]) -> None:
        size_bytes = blob.size_bytes
        request = api.WriteContentRequest(
            action=_COMMIT, ref=reference, total=size_bytes, expected=blob.digest, offset=size_bytes, labels=labels
        )
        try:
            await send(request)
        except NotPossible as error:
            raise InvalidImage(f"blob {blob.digest} does not match its digest ({error})") from None


def _append(file: BinaryIO, chunks: list[bytes]) -> None:
    try:
        for chunk in chunks:
            unwritten_bytes = memoryview(chunk)
            while unwritten_bytes:
                unwritten_bytes = unwritten_bytes[file.write(unwritten_bytes) :]
    except OSError as error:
        message = f"containerd's content cannot be written: {error.strerror}"
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            raise NoSpace(f"the disk is full: {message}") from error
        raise RuntimeFailure(message) from error


def _check_size(blob: Blob, received_bytes: int, complete: bool = False) -> None:
    if received_bytes > blob.size_bytes:
        raise InvalidImage(f"blob {blob.digest} has more than {blob.size_bytes} bytes")
    if complete and received_bytes != blob.size_bytes:
        raise InvalidImage(f"blob {blob.digest} has {received_bytes} bytes instead of {blob.size_bytes}")


class _ReadAhead:
    """Buffers chunks that another task fetches. A fetch error is raised after the buffered chunks."""

    def __init__(self) -> None:
        self.sending, self.receiving = trio.open_memory_channel[bytes](READ_AHEAD_MAX)
        self.failure: Exception | None = None

    async def fetch(self, chunks: AsyncIterator[bytes]) -> None:
        async with self.sending:
            try:
                async for chunk in chunks:
                    await self.sending.send(chunk)
            except Exception as error:
                self.failure = error

    def __aiter__(self) -> _ReadAhead:
        return self

    async def __anext__(self) -> bytes:
        try:
            return await self.receiving.receive()
        except trio.EndOfChannel:
            if self.failure is not None:
                raise self.failure from None
            raise StopAsyncIteration from None


@contextlib.asynccontextmanager
async def _read_ahead(chunks: AsyncIterator[bytes]) -> AsyncIterator[_ReadAhead]:
    """Prefetches chunks in the background. Errors from either side propagate unwrapped."""
    read_ahead = _ReadAhead()
    consumer_error: Exception | None = None
    async with trio.open_nursery() as nursery:
        nursery.start_soon(read_ahead.fetch, chunks)
        try:
            yield read_ahead
        except Exception as error:
            consumer_error = error
        nursery.cancel_scope.cancel()
    if consumer_error is not None:
        raise consumer_error


def _reference(blob: Blob) -> str:
    """Returns a unique name for one write, so that concurrent writes do not collide."""
    return f"fairway-{random.getrandbits(64):016x}-{blob.digest}"
