"""Wakes tasks that wait for a recurring event."""

from __future__ import annotations

import trio


class Signal:
    """Fires the event `next` on each `set`. Read `next` before you check the state, and then wait for it."""

    def __init__(self) -> None:
        self.next = trio.Event()

    def set(self) -> None:
        self.next.set()
        self.next = trio.Event()
