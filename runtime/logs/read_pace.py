"""Limits how fast a host reads logs for a tenant's rate-limited callers.

Flow control is not enough, since it applies backpressure only after megabytes. Hundreds of clients that follow logs and
each get a few lines at a time overload the daemon long before that.

A `share` is the name of the rate-limit budget that a read is charged to. An empty name means no limit.
"""

from __future__ import annotations

import contextlib
from weakref import WeakValueDictionary

import trio

from proto.process.leaky_bucket import LeakyBucket

READS_PER_S_MAX = 50
LINES_PER_READ = 80  # this many lines cost as much as one read
SEARCH_CORES_MAX = 0.5
BURST_S = 5.0


class ReadPace:
    """Throttles readers. A delayed reader gets larger batches and loses no lines."""

    def __init__(self) -> None:
        self._buckets: dict[str, LeakyBucket] = {}
        self._locks: WeakValueDictionary[str, trio.Lock] = WeakValueDictionary()

    def lock(self, share: str) -> contextlib.AbstractAsyncContextManager[None]:
        """Returns the lock to hold while reading and waiting.

        A read is charged when it is done, so without the lock any number of new readers would each parse a batch before
        the first of them is delayed.
        """
        return self._locks.setdefault(share, trio.Lock()) if share else contextlib.nullcontext()

    async def wait(self, share: str, lines: int = 0, busy_s: float = 0.0) -> None:
        """Charges a read to the budget `share`, if any, and waits as needed. `busy_s` is a search's CPU time."""
        if not share:
            return
        if share not in self._buckets:
            self._buckets = {name: bucket for name, bucket in self._buckets.items() if not bucket.is_idle}
            self._buckets[share] = LeakyBucket(BURST_S)
        cost_s = max((1 + lines / LINES_PER_READ) / READS_PER_S_MAX, busy_s / SEARCH_CORES_MAX)
        await trio.sleep_until(self._buckets[share].charge(cost_s))
