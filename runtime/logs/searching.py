"""Runs log searches in threads that tenants share fairly."""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable
from typing import TypeVar

import trio

from proto.host_pb2 import LogSearch
from proto.process.fair_slots import FairSlots
from runtime.logs.finder import finder_of
from runtime.logs.lines import LogLines
from runtime.logs.scan import Scan, Step

T = TypeVar("T")

THREADS_MAX = 2


class Searches:
    def __init__(self) -> None:
        self._slots = FairSlots(THREADS_MAX)

    async def run(self, log: LogLines, search: LogSearch, found: Callable[[Step], Awaitable[None]]) -> None:
        """Searches what `log` would read. Raises OSError, or ValueError for an invalid search."""
        share = log.choice.share
        finder = await self._in_turn(share, lambda: finder_of(search, follow=log.follow))
        with contextlib.closing(Scan(log.folder, log.choice, finder, log.follow)) as scan:
            while True:
                changed = log.change()  # before reading: no change goes unseen
                step = await self._in_turn(share, scan.step)
                await found(step)
                await log.pace(sum(map(len, step.groups)), step.busy_s)
                if step.at_end and not await log.more_comes(changed):
                    break
            await found(Step(await self._in_turn(share, scan.rest)))

    async def _in_turn(self, share: str, work: Callable[[], T]) -> T:
        async with self._slots.taken(share):
            return await trio.to_thread.run_sync(work)
