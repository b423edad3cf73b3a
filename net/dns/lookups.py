"""Tells a lookup of both address families from one of IPv6 alone. Pure.

nginx takes the two addresses of a name for two servers: it repeats a failed request on the second, and then disables
both. So a lookup of both families from its task gets only IPv4. glibc, musl and nginx's own resolver all ask for A and
then for AAAA from one socket, while a client that uses only IPv6 asks for AAAA alone.
"""

from __future__ import annotations

import math

from net.dns.messages import TYPE_A, Query

GAP_SECONDS_MAX = 5.0  # between the two queries of a lookup
PENDING_MAX = 1024


class Lookups:
    def __init__(self) -> None:
        self._asked_at: dict[tuple[str, int, str], float] = {}  # A queries by address, port and name; oldest first

    def follows_ipv4(self, query: Query, address: str, port: int, now: float) -> bool:
        """Notes an A query, or returns whether an AAAA query belongs to one."""
        key = address, port, query.name
        asked_at = self._asked_at.pop(key, -math.inf)
        if query.kind != TYPE_A:
            return now - asked_at <= GAP_SECONDS_MAX
        self._asked_at[key] = now
        if len(self._asked_at) > PENDING_MAX:
            del self._asked_at[next(iter(self._asked_at))]
        return False
