"""Runs calls to many hosts in parallel, with a limit on their concurrency."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from typing import TypeVar

import trio

T = TypeVar("T")

HOSTS_AT_ONCE_MAX = 128


async def ask_each(items: Iterable[T], ask: Callable[[T], Awaitable[None]]) -> None:
    """Runs `ask` for each item, at most HOSTS_AT_ONCE_MAX at a time. Each call must have its own timeout."""
    limiter = trio.CapacityLimiter(HOSTS_AT_ONCE_MAX)

    async def ask_with_limit(item: T) -> None:
        async with limiter:
            await ask(item)

    async with trio.open_nursery() as nursery:
        for item in items:
            nursery.start_soon(ask_with_limit, item)
