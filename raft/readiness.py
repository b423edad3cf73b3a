"""Calls a function when a descriptor is readable, without waking a trio task.

A write involves five such waits on three members. In trio, each costs a system call to rearm the descriptor and a
scheduler pass. So during a burst of writes the Raft thread waits here, and yields to trio periodically.
"""

from __future__ import annotations

import os
import select
import weakref
from collections.abc import Callable

import trio

from proto.process import clock

STAY_SECONDS_MAX = 0.02  # until trio's other tasks run again


class Waker:
    """Lets one thread wake another through an eventfd."""

    def __init__(self) -> None:
        self._descriptor = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
        weakref.finalize(self, os.close, self._descriptor)  # no earlier: it may be rung after its listener has ended

    def fileno(self) -> int:
        return self._descriptor

    def ring(self) -> None:
        os.eventfd_write(self._descriptor, 1)

    def clear(self) -> None:
        os.eventfd_read(self._descriptor)


class Readiness:
    """Dispatches readable descriptors in one trio loop. Start `run`, and call `close` once nobody waits."""

    def __init__(self) -> None:
        self._epoll = select.epoll()
        self._calls: dict[int, Callable[[], None]] = {}

    def close(self) -> None:
        self._epoll.close()

    async def serve(self, descriptor: int, read: Callable[[], bool]) -> None:
        """Calls `read` whenever the descriptor is readable, until it returns False; raises what it raises."""
        ended = trio.Event()
        errors: list[Exception] = []

        def end() -> None:
            if not ended.is_set():
                ended.set()
                del self._calls[descriptor]
                self._epoll.unregister(descriptor)

        def call() -> None:
            try:
                if read():
                    return
            except Exception as error:
                errors.append(error)
            end()

        self._epoll.register(descriptor, select.EPOLLIN)
        self._calls[descriptor] = call
        try:
            await ended.wait()
        finally:
            end()
        if errors:
            raise errors.pop()

    async def run(self, stay_until: Callable[[], float]) -> None:
        """Dispatches until cancelled.

        `stay_until` returns the time (clock.monotonic_s) until which more input is expected and no timer is due.
        """
        while True:
            await trio.lowlevel.wait_readable(self._epoll)
            latest = clock.monotonic_s() + STAY_SECONDS_MAX
            wait = 0.0
            while wait >= 0:
                for descriptor, _ in self._epoll.poll(wait, len(self._calls) + 1):
                    self._calls[descriptor]()
                wait = min(stay_until(), latest) - clock.monotonic_s()
