"""Adapts and consumes the byte streams in which blobs arrive."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterator
from typing import TypeVar

import trio

T = TypeVar("T")


async def for_each(items: Iterator[T], at_once: int, handle: Callable[[T], Awaitable[None]]) -> None:
    """Runs `handle` on `at_once` items at a time. The first failure cancels the rest and is raised unwrapped."""
    failures = []

    async def work(scope: trio.CancelScope) -> None:
        for item in items:
            try:
                await handle(item)
            except Exception as error:
                failures.append(error)
                scope.cancel()

    async with trio.open_nursery() as nursery:
        for _ in range(at_once):
            nursery.start_soon(work, nursery.cancel_scope)
    if failures:
        raise failures[0]


async def single_chunk(data: bytes) -> AsyncGenerator[bytes, None]:
    yield data


async def from_thread(chunks: Iterator[bytes]) -> AsyncGenerator[bytes, None]:
    while (chunk := await trio.to_thread.run_sync(next, chunks, b"")) != b"":
        yield chunk


async def as_generator(chunks: AsyncIterator[bytes]) -> AsyncGenerator[bytes, None]:
    """Wraps an iterator in a generator that closes it, if it can be closed."""
    try:
        async for chunk in chunks:
            yield chunk
    finally:
        if isinstance(chunks, AsyncGenerator):
            await chunks.aclose()
