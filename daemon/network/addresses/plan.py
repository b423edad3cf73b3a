"""Decides when the hook of an address runs. Pure, but for in-memory state."""

from __future__ import annotations

from collections.abc import Sequence

from proto.process.backoff import Backoff

CONFIRM_S = 30.0  # after a change: a request of the last leader, or of another region, may have arrived later
REPEAT_S = 300.0  # repairs what was changed by hand
RETRY_S_MIN = 2.0
RETRY_S_MAX = 120.0


class HookSchedule:
    """Schedules the hook runs of one address for one leadership term."""

    def __init__(self) -> None:
        self._tried: Sequence[str] | None = None
        self._done: Sequence[str] | None = None
        self._next_s = 0.0
        self._backoff = Backoff(RETRY_S_MIN, RETRY_S_MAX)

    def due_at_s(self, wanted: Sequence[str]) -> float:
        """Returns when to run next: never for an empty list, and at once for a changed one, even during a backoff."""
        if not wanted:
            return float("inf")
        return self._next_s if wanted == self._tried else float("-inf")

    def succeeded(self, wanted: Sequence[str], now_s: float) -> None:
        self._next_s = now_s + (REPEAT_S if wanted == self._done else CONFIRM_S)
        self._tried = self._done = wanted
        self._backoff.reset()

    def failed(self, wanted: Sequence[str], now_s: float) -> None:
        self._tried, self._done, self._next_s = wanted, None, now_s + self._backoff.next()
