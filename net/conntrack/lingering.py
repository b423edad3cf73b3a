"""Delays cutting the connections to a task whose endpoint has just disappeared.

The leader may remove the endpoint of an unreachable task at once ("vanished"), or right after taking it out of load
balancing ("withdrawn"). Often only its host's daemon is down and the task still answers, so an immediate cut would fail
every request in flight.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

import trio

from net.desired_changes import Change, DesiredIndex

LINGER_SECONDS = 2.0


class Lingering:
    """Tracks addresses that get no new connections but keep their existing ones for LINGER_SECONDS."""

    def __init__(self, clock: Callable[[], float] = trio.current_time) -> None:
        self._clock = clock
        self._cut_deadlines: dict[str, float] = {}  # by address, in seconds of `clock`
        self._withdrawn_deadlines: dict[str, float] = {}  # deadlines of withdrawn endpoints that still exist
        self._address_added = trio.Event()

    def hold(self, change: Change, index: DesiredIndex) -> Change:
        """Delays the cuts that can wait, and returns `change` with only the addresses to cut now in `gone`.

        `index` must already include `change`.
        """
        now_seconds = self._clock()
        withdrawn = {
            address: deadline for address, deadline in self._withdrawn_deadlines.items() if deadline > now_seconds
        }
        delayed = {address: withdrawn.pop(address) for address in change.gone if address in withdrawn}
        gone = [address for address in change.gone if address not in delayed]
        self._withdrawn_deadlines = withdrawn | dict.fromkeys(change.withdrawn, now_seconds + LINGER_SECONDS)
        delayed |= dict.fromkeys(change.vanished, now_seconds + LINGER_SECONDS)
        self._cut_deadlines |= delayed
        reused = sorted(index.reused(self._cut_deadlines, change))
        for address in reused:
            del self._cut_deadlines[address]
        if delayed:
            self._address_added.set()
        return replace(change, gone=gone + reused)

    async def wait(self) -> None:
        """Waits until the delay of some address has expired."""
        while min(self._cut_deadlines.values(), default=float("inf")) > self._clock():
            self._address_added = trio.Event()
            with trio.move_on_at(min(self._cut_deadlines.values(), default=float("inf"))):
                await self._address_added.wait()

    def take(self) -> Change:
        """Returns a change that marks the expired addresses as gone.

        The caller must apply it before any other change.
        """
        now_seconds = self._clock()
        expired = sorted(address for address, deadline in self._cut_deadlines.items() if deadline <= now_seconds)
        for address in expired:
            del self._cut_deadlines[address]
        return Change(gone=expired)
