"""Lets httpx send a request's body without an async generator, which httpcore leaves open when a write fails."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator

import httpx


async def without_generator(request: httpx.Request) -> None:
    """Is an event hook for requests."""
    if isinstance(request.stream, httpx.ByteStream):
        request.stream = _Body(b"".join(request.stream))


class _Body(httpx.ByteStream):
    def __aiter__(self) -> AsyncIterator[bytes]:
        return _Chunks(iter(self))


class _Chunks(AsyncIterator[bytes]):
    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks = chunks

    async def __anext__(self) -> bytes:
        for chunk in self._chunks:
            return chunk
        raise StopAsyncIteration
