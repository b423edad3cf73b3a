"""Limits a rate by delaying work instead of refusing it."""

from __future__ import annotations

import math

import trio


class LeakyBucket:
    """Measures work in seconds at the allowed rate. Up to `burst_s` of idle time can be spent at once."""

    def __init__(self, burst_s: float) -> None:
        self._burst_s = burst_s
        self.paid_until_s = -math.inf  # when the work so far would end at the allowed rate, on trio's clock

    @property
    def is_idle(self) -> bool:
        """Returns whether a new bucket would behave the same."""
        return self.paid_until_s <= trio.current_time() - self._burst_s

    def charge(self, cost_s: float) -> float:
        """Records `cost_s` of work, and returns the time until which the caller should wait."""
        self.paid_until_s = max(self.paid_until_s, trio.current_time() - self._burst_s) + cost_s
        return self.paid_until_s
