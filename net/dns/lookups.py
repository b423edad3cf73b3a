"""Distinguishes a lookup of both address families from an IPv6-only lookup. Pure.

nginx treats the two addresses of a name as two servers: it retries a failed request on the second, and then disables
both. So when a task that runs nginx looks up both families, it gets only IPv4. glibc, musl and nginx's own resolver all
query A and then AAAA from one socket, while an IPv6-only client queries AAAA alone.
"""

from __future__ import annotations

import math

from net.dns.messages import TYPE_A, Query

GAP_SECONDS_MAX = 5.0  # between the two queries of a lookup
PENDING_MAX = 1024


class Lookups:
    def __init__(self) -> None:
        # Times of A queries by address, port and name; oldest first.
        self._queried_at: dict[tuple[str, int, str], float] = {}

    def follows_ipv4(self, query: Query, address: str, port: int, now: float) -> bool:
        """Returns whether an AAAA query follows a recent A query. Records an A query, and returns False for it."""
        key = address, port, query.name
        queried_at = self._queried_at.pop(key, -math.inf)
        if query.kind != TYPE_A:
            return now - queried_at <= GAP_SECONDS_MAX
        self._queried_at[key] = now
        if len(self._queried_at) > PENDING_MAX:
            del self._queried_at[next(iter(self._queried_at))]
        return False
