"""Simulates a member's clock, which drifts and jumps ahead but, like CLOCK_MONOTONIC, never goes back."""

from __future__ import annotations

FIRST_SECONDS = 100.0


class Clock:
    """Advances by `rate` seconds per simulated second."""

    def __init__(self, rate: float = 1.0) -> None:
        self.rate = rate
        self._offset = FIRST_SECONDS

    def read(self, now: float) -> float:
        """Converts simulation time to this clock's time."""
        return now * self.rate + self._offset

    def when(self, local_time: float) -> float:
        """Converts this clock's time to simulation time."""
        return (local_time - self._offset) / self.rate

    def jump(self, seconds: float) -> None:
        """Jumps ahead, as if the machine had been suspended."""
        self._offset += seconds

    def calm(self, now: float) -> None:
        """Ends the drift, without changing the current reading."""
        self._offset = self.read(now) - now
        self.rate = 1.0
