"""Calls a function when a descriptor is readable, without a trio task being woken for it.

A write passes five such waits on three members. Through trio each costs a system call to arm the descriptor again and a
pass of the scheduler. So while writes follow each other the raft thread waits here, and lets trio run in between.
"""

from __future__ import annotations

import os
import select
import weakref
from collections.abc import Callable

import trio

from proto.process import clock

STAY_SECONDS_MAX = 0.02  # until trio's other tasks run again


class Bell:
    """A descriptor that another thread makes readable."""

    def __init__(self) -> None:
        self._descriptor = os.eventfd(0, os.EFD_CLOEXEC | os.EFD_NONBLOCK)
        weakref.finalize(self, os.close, self._descriptor)  # not before: it may be rung after its listener has ended

    def fileno(self) -> int:
        return self._descriptor

    def ring(self) -> None:
        os.eventfd_write(self._descriptor, 1)

    def clear(self) -> None:
        os.eventfd_read(self._descriptor)


class Readiness:
    """Belongs to one trio loop; `run` it, and `close` it when nobody waits any more."""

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
        """Until cancelled. `stay_until`: until when, by clock.monotonic_s(), more is expected and no timer is due."""
        while True:
            await trio.lowlevel.wait_readable(self._epoll)
            latest, wait = clock.monotonic_s() + STAY_SECONDS_MAX, 0.0
            while wait >= 0:
                for descriptor, _ in self._epoll.poll(wait, len(self._calls) + 1):
                    self._calls[descriptor]()
                wait = min(stay_until(), latest) - clock.monotonic_s()
