"""Runs blocking calls on file systems that may hang, as NFS does without its server."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Hashable
from typing import TypeVar

import trio

ANSWER_S_MAX = 2.0
THREADS_MAX = 64

T = TypeVar("T")


class DiskCalls:
    """Runs calls in threads, and starts no further call for a key (such as a path) while an earlier one hangs.

    One disk can therefore neither use up all threads nor delay every poll of the others.
    """

    def __init__(self) -> None:
        self._threads = trio.CapacityLimiter(THREADS_MAX)
        self._hung_calls: dict[Hashable, threading.Lock] = {}  # each lock is held until its call returns

    async def ask(self, key: Hashable, call: Callable[[], T]) -> T | None:
        """Returns the result of `call`, or None if it fails or times out."""
        if key in self._hung_calls and self._hung_calls[key].locked():
            return None
        self._hung_calls.pop(key, None)
        call_lock = threading.Lock()

        def run() -> T | None:
            with call_lock, contextlib.suppress(OSError):
                return call()
            return None

        with trio.move_on_after(ANSWER_S_MAX):
            return await trio.to_thread.run_sync(run, abandon_on_cancel=True, limiter=self._threads)
        self._hung_calls[key] = call_lock
        return None
