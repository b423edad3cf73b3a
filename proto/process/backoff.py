"""Computes the delays between attempts, which double up to a limit. The caller chooses the unit, and waits."""

from __future__ import annotations

from typing import Generic, TypeVar

N = TypeVar("N", int, float)

_DOUBLINGS_MAX = 32  # enough to reach any `longest`; keeps the power of two small


def delay_after(failures: int, first: N, longest: N) -> N:
    """Returns the delay after this many failures in a row: `first` after one, and then twice as much each time."""
    return min(first * (1 << min(max(failures - 1, 0), _DOUBLINGS_MAX)), longest)


class Backoff(Generic[N]):
    """Holds the delay of one retry loop."""

    def __init__(self, first: N, longest: N) -> None:
        self._first: N = first
        self.longest: N = longest
        self.delay: N = first

    def increase(self) -> None:
        self.delay = min(2 * self.delay, self.longest)

    def reset(self) -> None:
        self.delay = self._first

    def record(self, *, succeeded: bool) -> None:
        """Resets the delay after a success, and increases it after a failure."""
        if succeeded:
            self.reset()
        else:
            self.increase()

    def next(self) -> N:
        """Returns the delay, and increases it for the next time."""
        delay = self.delay
        self.increase()
        return delay
