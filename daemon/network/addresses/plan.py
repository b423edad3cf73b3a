"""Decides when to run the hook that points a floating address or DNS name at its targets. Does no I/O."""

from __future__ import annotations

from collections.abc import Sequence

from proto.process.backoff import Backoff

# Run the hook again this soon after a change: a request of the previous leader or another region may have overwritten
# the change.
CONFIRM_S = 30.0
REPEAT_S = 300.0  # run the hook at this interval, to undo manual changes
RETRY_S_MIN = 2.0
RETRY_S_MAX = 120.0


class HookSchedule:
    """Schedules the hook runs of one address for one leadership term."""

    def __init__(self) -> None:
        self._last_attempted: Sequence[str] | None = None
        self._last_succeeded: Sequence[str] | None = None
        self._next_s = 0.0
        self._backoff = Backoff(RETRY_S_MIN, RETRY_S_MAX)

    def due_at_s(self, targets: Sequence[str]) -> float:
        """Returns when to run next: never for an empty list, and at once for a changed one, even during a backoff."""
        if not targets:
            return float("inf")
        return self._next_s if targets == self._last_attempted else float("-inf")

    def succeeded(self, targets: Sequence[str], now_s: float) -> None:
        self._next_s = now_s + (REPEAT_S if targets == self._last_succeeded else CONFIRM_S)
        self._last_attempted = self._last_succeeded = targets
        self._backoff.reset()

    def failed(self, targets: Sequence[str], now_s: float) -> None:
        self._last_attempted = targets
        self._last_succeeded = None
        self._next_s = now_s + self._backoff.next()
