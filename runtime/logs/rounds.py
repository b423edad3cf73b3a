"""Moves the output of all tasks into their logs in batches, called rounds.

Waking a trio task and handing work to a thread costs several times as much as writing a few lines. So one epoll
instance watches all FIFOs, and one call in a thread drains all that have data. Special cases are handed back to the
stream's own trio task (logs.py).

A `LiveLog` is the log of one running container. A *tap* is a channel that passes its live output to an attached client.
"""

from __future__ import annotations

import contextlib
import select
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

import trio

from runtime.logs.intake import TAKE_BYTES_MAX
from runtime.logs.live import LiveLog

PAUSE_MS = 20  # between two rounds
# Re-armed after each read, so that FIFOs are reported in the order in which they were written to.
_ONE_SHOT = select.EPOLLIN | select.EPOLLONESHOT


@dataclass
class _WatchedStream:
    live: LiveLog
    stream: str
    on_growth: Callable[[], None]
    released: trio.Event = field(default_factory=trio.Event)  # set to hand the stream back to its own trio task
    ending: bool = False  # every writer has closed
    taken: bytes = b""  # the data of the last read
    failure: Exception | None = None


class Rounds:
    """Drains the registered FIFOs in batches while `run` is running."""

    def __init__(self, threads: trio.CapacityLimiter) -> None:
        self._threads = threads
        self._epoll = select.epoll()
        self._watched: dict[int, _WatchedStream] = {}  # by the FIFO's descriptor

    async def watch(self, live: LiveLog, stream: str, on_growth: Callable[[], None]) -> bytes:
        """Logs a stream until it needs the caller: it ends, has a tap, or holds more than one read can return.

        Returns the last data that was logged, which may be empty, for the taps. Calls `on_growth` after each read.
        """
        file = live.readers[stream].file
        self._epoll.register(file, _ONE_SHOT)
        watched = self._watched[file] = _WatchedStream(live, stream, on_growth)
        try:
            await watched.released.wait()
        finally:
            del self._watched[file]
            self._epoll.unregister(file)
            if not watched.released.is_set():
                watched.released.set()
                with trio.CancelScope(shield=True):  # a round may be reading the FIFO, which the caller will close
                    await live.lock.acquire()
                    live.lock.release()
        if watched.failure is not None:
            raise watched.failure
        return watched.taken

    async def run(self) -> None:
        """Runs rounds until cancelled."""
        while True:
            if ready := self._epoll.poll(0):
                await self._round(ready)
                await trio.sleep(PAUSE_MS / 1000)
            else:
                await trio.lowlevel.wait_readable(self._epoll)

    async def _round(self, ready: Sequence[tuple[int, int]]) -> None:
        to_drain: dict[int, _WatchedStream] = {}
        locked: set[LiveLog] = set()
        for file, events in ready:
            watched = self._watched[file]
            live = watched.live
            if live.taps or (live not in locked and live.lock.locked()):
                watched.released.set()
                continue
            to_drain[file] = watched
            watched.ending = events != select.EPOLLIN
            if live not in locked:
                live.lock.acquire_nowait()
                locked.add(live)
        try:
            # RuntimeError means that no thread can be started. All streams then go back to their own trio tasks.
            with contextlib.suppress(RuntimeError):
                await trio.to_thread.run_sync(_drain, list(to_drain.values()), limiter=self._threads)
        finally:
            for live in locked:
                live.lock.release()
        for file, watched in to_drain.items():
            if watched.taken:
                watched.on_growth()
            must_release = watched.ending or watched.live.taps or watched.released.is_set()
            if 0 < len(watched.taken) < TAKE_BYTES_MAX and not must_release:
                watched.taken = b""
                self._epoll.modify(file, _ONE_SHOT)
            else:
                watched.released.set()


def _drain(streams: Sequence[_WatchedStream]) -> None:
    for watched in streams:
        try:
            watched.taken = watched.live.take(watched.stream)
        except BlockingIOError:
            continue
        except Exception as error:  # ends only this container's log
            watched.failure = error
