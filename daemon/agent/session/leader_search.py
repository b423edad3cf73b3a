"""Asks other hosts which host is the leader.

This host has at most one call to each of them in flight, and leaves the call open when it stops waiting for the answer.
Otherwise a slow voter's queue would fill with expired and cancelled calls, until the voter answered no call in time.
"""

from __future__ import annotations

import random
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

import trio

from proto.process.signals import Signal

VOTERS_MAX = 7
CANDIDATES_MAX = 16  # hosts that are asked in one try


@dataclass(frozen=True)
class Leader:
    """Identifies the leader, or a host to ask about it, with its address."""

    node_id: str
    address: str
    api_port: int


class LeaderSearch:
    """Runs the calls in `nursery`. `ask` returns the leader that a candidate names, or None."""

    def __init__(self, nursery: trio.Nursery, ask: Callable[[Leader], Awaitable[Leader | None]]) -> None:
        self._nursery = nursery
        self._ask = ask
        self._in_flight: set[Leader] = set()
        self._answered = Signal()
        self._reported_leader: Leader | None = None
        self._generation = 0

    async def ask_at_once(self, candidates: list[Leader], wait_s: float) -> Leader | None:
        """Asks the best candidates and a sample of the rest in parallel. `candidates` is ordered best first."""
        others = candidates[VOTERS_MAX:]
        others = random.sample(others, min(len(others), CANDIDATES_MAX - VOTERS_MAX))
        return await self._ask_together(candidates[:VOTERS_MAX] + others, wait_s)

    async def ask_in_turn(self, candidates: list[Leader], wait_s: float, former: Leader | None) -> Leader | None:
        """Asks in random order, one at a time, to spread the load over the voters.

        The `former` leader is the last voter asked.
        """
        best = candidates[:VOTERS_MAX]
        others = candidates[VOTERS_MAX:]
        random.shuffle(best)
        best.sort(key=lambda leader: leader == former)
        for candidate in best + random.sample(others, min(len(others), 1)):
            if leader := await self._ask_together([candidate], wait_s):
                return leader
        return None

    def forget(self) -> None:
        """Discards the answers to all calls so far."""
        self._reported_leader = None
        self._generation += 1

    async def _ask_together(self, candidates: list[Leader], wait_s: float) -> Leader | None:
        if self._reported_leader is None:
            to_ask = [candidate for candidate in candidates if candidate not in self._in_flight]
            self._in_flight.update(to_ask)
            for candidate in to_ask:
                self._nursery.start_soon(self._call, candidate, self._generation)
            with trio.move_on_after(wait_s):
                while self._reported_leader is None and not self._in_flight.isdisjoint(to_ask):
                    await self._answered.next.wait()
        if leader := self._reported_leader:
            self.forget()
        return leader

    async def _call(self, candidate: Leader, generation: int) -> None:
        leader = await self._ask(candidate)
        if generation == self._generation:
            self._reported_leader = leader or self._reported_leader
        self._in_flight.discard(candidate)
        self._answered.set()
