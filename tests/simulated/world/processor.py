"""Makes a throttled host pay for calls, messages and datagrams with time, so that they queue.

As under a CPU quota, a piece of work is done at once when its turn comes, and the next one waits until it is paid for.
Streams take turns, one message each. Datagrams go first and all together, as the real socket is emptied in one step of
the event loop. Timers stay punctual, and Raft and the pings of HTTP/2, which have threads of their own, cost nothing.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable

import trio

from tests.simulated.world.simulation import Simulation

# These are roughly the costs in a real leader with a whole core.
CALL_S = 0.0012  # to accept it and check the caller
MESSAGE_S = 0.0004  # to read or write one
DATAGRAM_S = 0.0001
DATAGRAMS_WAITING_MAX = 5_000  # what the socket's buffer holds


class Processor:
    """Serves one host's daemon. While `share` is None, work takes no time and does not even yield to other tasks."""

    def __init__(self, simulation: Simulation) -> None:
        self.share: float | None = None  # of a core
        self._simulation = simulation
        self._waiting: deque[tuple[float, trio.Event]] = deque()
        self._datagrams: list[Callable[[], object]] = []
        self._busy = False

    @property
    def slow(self) -> bool:
        return self.share is not None

    async def work(self, cpu_s: float) -> None:
        """Waits for the turn of a piece of work. Work that is cancelled before its turn costs nothing."""
        if not self.slow:
            return
        turn = trio.Event()
        self._waiting.append((cpu_s, turn))
        self._wake()
        try:
            await turn.wait()
        finally:
            if not turn.is_set():
                self._waiting.remove((cpu_s, turn))

    def take_datagram(self, handle: Callable[[], object]) -> None:
        if not self.slow:
            handle()
        elif len(self._datagrams) < DATAGRAMS_WAITING_MAX:
            self._datagrams.append(handle)
            self._wake()

    def _wake(self) -> None:
        if not self._busy:
            self._busy = True
            self._simulation.later(0, self._take_turn)

    def _take_turn(self) -> None:
        datagrams, self._datagrams = self._datagrams, []
        for handle in datagrams:
            handle()
        spent_s = len(datagrams) * DATAGRAM_S
        if self._waiting:
            cpu_s, turn = self._waiting.popleft()
            spent_s += cpu_s
            turn.set()
        self._busy = bool(spent_s)
        if self._busy:
            self._simulation.later(spent_s / self.share if self.share else 0, self._take_turn)
