"""Caches upstream DNS responses, and retains expired ones for when no server answers (RFC 2308, 8767, 9520).

The cache is thread-safe. Callers pass the time, in seconds.
"""

from __future__ import annotations

import threading
from collections import OrderedDict
from dataclasses import dataclass

from net.dns.responses import Response

KEPT_BYTES_MAX = 16 << 20
KEPT_ANSWER_BYTES_MAX = 16 << 10
STALE_SECONDS_MAX = 86_400.0
STALE_TTL_SECONDS = 30  # RFC 8767, 4
RETRY_SECONDS = 30.0  # how long a stale answer is served without querying again (RFC 8767, 5: at least 30)
FAILURE_SECONDS = 2.0  # how long a failure is cached (RFC 9520, 3.2: at least 1, at most 300)
FAILURES_MAX = 4096

# (question in lower case, DNSSEC OK flag, Checking Disabled flag, upstream servers)
Key = tuple[bytes, bool, bool, tuple[str, ...]]


@dataclass(slots=True)
class CacheEntry:
    response: Response
    since: float
    until: float
    retry_at: float = 0.0  # the earliest time to refresh an expired entry


class ResponseCache:
    """Caches responses, and evicts the least recently used when full."""

    def __init__(self) -> None:
        self.size_bytes = 0
        self._lock = threading.Lock()
        self._entries: OrderedDict[Key, CacheEntry] = OrderedDict()
        self._failed_until: OrderedDict[Key, float] = OrderedDict()

    def fresh(self, key: Key, now: float) -> tuple[Response, int] | None:
        """Returns an unexpired response and its age in seconds, or None."""
        with self._lock:
            entry = self._entries.get(key)
            if entry is None or now >= entry.until:
                return None
            self._entries.move_to_end(key)
            return entry.response, int(now - entry.since)

    def stale(self, key: Key, now: float, *, after_failure: bool = False) -> Response | None:
        """Returns a possibly expired response.

        With `after_failure`, it returns one only if a refresh has just failed.
        """
        with self._lock:
            entry = self._entries.get(key)
            if entry is None:
                return None
            if now >= entry.until + STALE_SECONDS_MAX:
                self._drop(key)
                return None
            return entry.response if not after_failure or now < entry.retry_at else None

    def has_failed(self, key: Key, now: float) -> bool:
        """Returns whether this query failed recently."""
        with self._lock:
            return now < self._failed_until.get(key, 0.0)

    def keep(self, key: Key, response: Response, now: float) -> None:
        with self._lock:
            self._failed_until.pop(key, None)
            self._drop(key)
            if not response.lifetime_seconds or response.size_bytes > KEPT_ANSWER_BYTES_MAX:
                return
            self._entries[key] = CacheEntry(response, now, now + response.lifetime_seconds)
            self.size_bytes += _size_bytes(key, response)
            while self.size_bytes > KEPT_BYTES_MAX:
                self._drop(next(iter(self._entries)))

    def note_failure(self, key: Key, now: float) -> None:
        with self._lock:
            entry = self._entries.get(key)
            if entry is not None:
                entry.retry_at = now + RETRY_SECONDS
                return
            self._failed_until[key] = now + FAILURE_SECONDS
            self._failed_until.move_to_end(key)
            if len(self._failed_until) > FAILURES_MAX:
                self._failed_until.popitem(last=False)

    def _drop(self, key: Key) -> None:
        entry = self._entries.pop(key, None)
        if entry is not None:
            self.size_bytes -= _size_bytes(key, entry.response)


def _size_bytes(key: Key, response: Response) -> int:
    return len(key[0]) + response.size_bytes
