"""Schedules events in simulated time, in an order that depends only on the seed."""

from __future__ import annotations

import heapq
from collections.abc import Callable
from typing import Any

CHECK_INTERVAL_SECONDS = 0.005  # interval between checks of a condition


class Events:
    """Queues timed actions. `now` is in seconds since the start of the run."""

    def __init__(self) -> None:
        self.now = 0.0
        self._queue: list[tuple[float, int, Callable[..., None], tuple[Any, ...]]] = []
        self._count = 0

    def at(self, when: float, action: Callable[..., None], *arguments: Any) -> None:
        """Calls `action` at `when`, or next if that has passed. Actions with equal times run in the order added."""
        self._count += 1
        heapq.heappush(self._queue, (max(when, self.now), self._count, action, arguments))

    def after(self, seconds: float, action: Callable[..., None], *arguments: Any) -> None:
        self.at(self.now + seconds, action, *arguments)

    def run_until(self, end: float, condition: Callable[[], bool] | None = None) -> bool:
        """Runs until `end` or until `condition` holds, and returns whether it holds."""
        queue = self._queue
        check_at = self.now
        while queue and queue[0][0] <= end:
            self.now, _, action, arguments = heapq.heappop(queue)
            action(*arguments)
            if condition is not None and self.now >= check_at:
                if condition():
                    return True
                check_at = self.now + CHECK_INTERVAL_SECONDS
        self.now = end
        return condition is not None and condition()
