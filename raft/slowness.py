"""Measures this Raft member's own delays, so that it does not mistake them for unresponsive peers. Does no I/O.

A change of leader ends every host's connection to the leader, and helps only if the new leader is faster. So a member
that is short of CPU, or waits for its disk, lengthens its timeouts. A healthy majority still replaces a slow leader as
quickly as ever. Timeouts affect only availability; the safety of consensus does not depend on them.
"""

from __future__ import annotations

import heapq
from collections import deque

DELAYS_MIN = 3  # fewer delays than this are isolated pauses, which predict nothing
MEMORY_S = 60.0  # how long a delay is remembered
# A timeout spans this many delays: a round trip takes several iterations of the Raft loop on both sides, and the leader
# is the busiest member.
TIMEOUT_DELAYS = 10
STRETCH_MAX = 6.0


class Slowness:
    """Remembers recent delays. `stretch` is the factor for the timeouts, of which `timeout_s` is the shortest."""

    def __init__(self, timeout_s: float) -> None:
        self.stretch = 1.0
        self._tolerated_delay_s = timeout_s / TIMEOUT_DELAYS
        self._delays: deque[tuple[float, float]] = deque()  # (end, length); bounded, since they never overlap
        self._ended_s = 0.0

    def note_turn(self, due_s: float, ended_s: float) -> None:
        """Records an iteration of the Raft loop that should have begun at `due_s`."""
        delay_s = ended_s - max(due_s, self._ended_s or ended_s)
        self._ended_s = ended_s
        delays_changed = delay_s > self._tolerated_delay_s
        if delays_changed:
            self._delays.append((ended_s, delay_s))
        while self._delays and self._delays[0][0] < ended_s - MEMORY_S:
            self._delays.popleft()
            delays_changed = True
        if delays_changed:
            longest_s = heapq.nlargest(DELAYS_MIN, (length_s for _, length_s in self._delays))
            self.stretch = (
                min(longest_s[-1] / self._tolerated_delay_s, STRETCH_MAX) if len(longest_s) == DELAYS_MIN else 1.0
            )
