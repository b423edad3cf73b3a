"""Records throughput and latency over a time window, in the same way for Fairway's Raft store and for etcd."""

from __future__ import annotations

import statistics
import time
from dataclasses import dataclass
from typing import Any

VALUE_BYTES = 200
WARM_UP_SHARE = 0.2  # the first part of the window, whose operations are not recorded


class Measurement:
    """Records the operations of any number of clients over `seconds`, of which the first part is a warm-up.

    The window is extended until one operation has been recorded, so that a slow system has a rate too.
    """

    def __init__(self, seconds: float, operations_each: int = 1) -> None:
        """Starts the window. Each call of a client counts as `operations_each` operations."""
        self._operations_each = operations_each
        self._warm_up_end = time.perf_counter() + seconds * WARM_UP_SHARE
        self._window_end = time.perf_counter() + seconds
        self._latencies: list[float] = []

    def goes_on(self) -> bool:
        """Returns whether clients should start another operation."""
        return not self._latencies or time.perf_counter() < self._window_end

    def took(self, seconds: float) -> None:
        """Records an operation that has just ended."""
        now = time.perf_counter()
        if not self._latencies:
            self._window_end = max(self._window_end, now)
        if self._warm_up_end <= now <= self._window_end:
            self._latencies.append(seconds)

    def result(self) -> dict[str, Any]:
        """Returns the fields of a `Load`, ready for JSON."""
        sorted_latencies = sorted(self._latencies)
        return {
            "per_second": self._operations_each * len(self._latencies) / (self._window_end - self._warm_up_end),
            "p50_ms": statistics.median(sorted_latencies) * 1000,
            "p99_ms": sorted_latencies[min(int(len(sorted_latencies) * 0.99), len(sorted_latencies) - 1)] * 1000,
        }


@dataclass(frozen=True)
class Load:
    """Holds the result of one window."""

    per_second: float
    p50_ms: float
    p99_ms: float
