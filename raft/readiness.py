"""Calls a function when a descriptor is readable, without waking a trio task.

One write to a cluster of three members involves five waits for a descriptor. In trio, each wait costs a system call to
rearm the descriptor and a scheduler pass. So during a burst of writes the Raft thread waits here, and yields to trio
periodically.
"""

from __future__ import annotations

import os
import select
import weakref
from collections.abc import Callable

import trio

from proto.process import clock

STAY_SECONDS_MAX = 0.02  # the longest that this loop keeps trio's other tasks from running


class Waker:
    """Lets one thread wake another through an eventfd."""

    def __init__(self) -> None:
        self._descriptor = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
        # Close it only at garbage collection, since the other thread may still write after the reader has ended.
        weakref.finalize(self, os.close, self._descriptor)

    def fileno(self) -> int:
        return self._descriptor

    def trigger(self) -> None:
        os.eventfd_write(self._descriptor, 1)

    def clear(self) -> None:
        os.eventfd_read(self._descriptor)


class Readiness:
    """Dispatches readable descriptors in one trio loop. Start `run`, and call `close` once nobody waits."""

    def __init__(self) -> None:
        self._epoll = select.epoll()
        self._callbacks: dict[int, Callable[[], None]] = {}

    def close(self) -> None:
        self._epoll.close()

    async def serve(self, descriptor: int, read: Callable[[], bool]) -> None:
        """Calls `read` whenever the descriptor is readable, until it returns False; raises what it raises."""
        serving_ended = trio.Event()
        errors: list[Exception] = []

        def end() -> None:
            if not serving_ended.is_set():
                serving_ended.set()
                del self._callbacks[descriptor]
                self._epoll.unregister(descriptor)

        def call() -> None:
            try:
                if read():
                    return
            except Exception as error:
                errors.append(error)
            end()

        self._epoll.register(descriptor, select.EPOLLIN)
        self._callbacks[descriptor] = call
        try:
            await serving_ended.wait()
        finally:
            end()
        if errors:
            raise errors.pop()

    async def run(self, stay_until: Callable[[], float]) -> None:
        """Dispatches until cancelled.

        `stay_until` returns the time (clock.monotonic_s) until which to keep polling instead of yielding to trio,
        because more input is expected and no timer is due.
        """
        while True:
            await trio.lowlevel.wait_readable(self._epoll)
            deadline = clock.monotonic_s() + STAY_SECONDS_MAX
            timeout_s = 0.0
            while timeout_s >= 0:
                for descriptor, _ in self._epoll.poll(timeout_s, len(self._callbacks) + 1):
                    self._callbacks[descriptor]()
                timeout_s = min(stay_until(), deadline) - clock.monotonic_s()
