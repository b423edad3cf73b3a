"""Runs log searches in threads that tenants share fairly.

A `share` names the rate-limit budget that a search is charged to. Searches with different shares take turns.
"""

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

    async def run(self, log: LogLines, search: LogSearch, on_step: Callable[[Step], Awaitable[None]]) -> None:
        """Searches the lines that `log` selects, in steps. Raises OSError, or ValueError for an invalid search."""
        share = log.choice.share
        finder = await self._run_in_slot(share, lambda: finder_of(search, follow=log.follow))
        with contextlib.closing(Scan(log.folder, log.choice, finder, log.follow)) as scan:
            while True:
                changed = log.change()  # get the event before reading, so that no change is missed
                step = await self._run_in_slot(share, scan.step)
                await on_step(step)
                await log.pace(sum(map(len, step.groups)), step.busy_s)
                if step.at_end and not await log.wait_for_more(changed):
                    break
            await on_step(Step(await self._run_in_slot(share, scan.rest)))

    async def _run_in_slot(self, share: str, work: Callable[[], T]) -> T:
        async with self._slots.taken(share):
            return await trio.to_thread.run_sync(work)
