"""Wakes tasks that wait for something that happens again and again."""

from __future__ import annotations

import trio


class Signal:
    """`next` is the event of the next `set`. Take it before you look at the state, and then wait for it."""

    def __init__(self) -> None:
        self.next = trio.Event()

    def set(self) -> None:
        self.next.set()
        self.next = trio.Event()
