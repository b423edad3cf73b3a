"""Moves the output of all tasks into their logs in shared rounds.

Waking a trio task and handing work to a thread costs several times as much as writing a few lines. So one epoll
watches all FIFOs, and one call in a thread empties all that hold something. Whatever is out of the ordinary goes back
to the stream's own trio task (logs.py).
"""

from __future__ import annotations

import contextlib
import select
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

import trio

from runtime.logs.intake import TAKE_BYTES_MAX
from runtime.logs.live import LiveLog

REST_MS = 20  # between two rounds
# Armed anew after each take, so that FIFOs are reported in the order in which they were written to.
_ONCE = select.EPOLLIN | select.EPOLLONESHOT


@dataclass
class _Carried:
    live: LiveLog
    stream: str
    grown: Callable[[], None]
    given_back: trio.Event = field(default_factory=trio.Event)
    ending: bool = False  # every writer has closed
    taken: bytes = b""
    failure: Exception | None = None


class Rounds:
    """Drains the registered FIFOs in batches while `run` is running."""

    def __init__(self, threads: trio.CapacityLimiter) -> None:
        self._threads = threads
        self._epoll = select.epoll()
        self._carried: dict[int, _Carried] = {}  # by the FIFO's descriptor

    async def carry(self, live: LiveLog, stream: str, grown: Callable[[], None]) -> bytes:
        """Logs a stream until it needs the caller: it ends, has a tap, or holds more than one take.

        Returns what was logged last, for the taps; it may be nothing. Calls `grown` after each take.
        """
        file = live.readers[stream].file
        self._epoll.register(file, _ONCE)
        carried = self._carried[file] = _Carried(live, stream, grown)
        try:
            await carried.given_back.wait()
        finally:
            del self._carried[file]
            self._epoll.unregister(file)
            if not carried.given_back.is_set():
                carried.given_back.set()
                with trio.CancelScope(shield=True):  # a round may be reading the FIFO, which the caller will close
                    await live.lock.acquire()
                    live.lock.release()
        if carried.failure is not None:
            raise carried.failure
        return carried.taken

    async def run(self) -> None:
        """Runs rounds until cancelled."""
        while True:
            if ready := self._epoll.poll(0):
                await self._round(ready)
                await trio.sleep(REST_MS / 1000)
            else:
                await trio.lowlevel.wait_readable(self._epoll)

    async def _round(self, ready: Sequence[tuple[int, int]]) -> None:
        due: dict[int, _Carried] = {}
        locked: set[LiveLog] = set()
        for file, events in ready:
            carried = self._carried[file]
            live = carried.live
            if live.taps or (live not in locked and live.lock.locked()):
                carried.given_back.set()
                continue
            due[file] = carried
            carried.ending = events != select.EPOLLIN
            if live not in locked:
                live.lock.acquire_nowait()
                locked.add(live)
        try:
            with contextlib.suppress(RuntimeError):  # no thread can be started: all streams go back
                await trio.to_thread.run_sync(_take, list(due.values()), limiter=self._threads)
        finally:
            for live in locked:
                live.lock.release()
        for file, carried in due.items():
            if carried.taken:
                carried.grown()
            leaves = carried.ending or carried.live.taps or carried.given_back.is_set()
            if 0 < len(carried.taken) < TAKE_BYTES_MAX and not leaves:
                carried.taken = b""
                self._epoll.modify(file, _ONCE)
            else:
                carried.given_back.set()


def _take(due: Sequence[_Carried]) -> None:
    for carried in due:
        try:
            carried.taken = carried.live.take(carried.stream)
        except BlockingIOError:
            continue
        except Exception as error:  # ends this task's log only
            carried.failure = error
