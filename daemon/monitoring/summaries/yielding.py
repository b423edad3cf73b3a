"""Lets long loops yield to the event loop."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Generic, TypeVar

import trio

T = TypeVar("T")

ITEMS_PER_TURN = 100  # items between two checkpoints


class Yielder(Generic[T]):
    """Wraps an iterable for `async for`. Unlike an async generator, it needs no closing when the loop ends early."""

    def __init__(self, items: Iterable[T]) -> None:
        self._items = enumerate(items, 1)

    def __aiter__(self) -> Yielder[T]:
        return self

    async def __anext__(self) -> T:
        for count, item in self._items:
            if count % ITEMS_PER_TURN == 0:
                await trio.lowlevel.checkpoint()
            return item
        raise StopAsyncIteration
