"""Lets new connections wait for a moment when a service has lost its last task and another will follow. Pure."""

from __future__ import annotations

import math
from collections import Counter

from daemon.node.host.view import HostView
from net.keyed import ChangeTracker, KeyedCollection, count
from net.model import ENDPOINT_KEY, Endpoint

HOLD_S = 6.5  # Linux resends a SYN after 1, 3 and 7 s, so a client is refused after 7 s at the latest


class Gaps:
    """Tracks *gaps*: the seconds after a service has lost its last serving task."""

    def __init__(self) -> None:
        self._endpoints = ChangeTracker[Endpoint](ENDPOINT_KEY)
        self._serving: Counter[str] = Counter()  # by service id
        self._until_s: dict[str, float] = {}

    @property
    def due_s(self) -> float:
        """Returns when the next gap ends."""
        return min(self._until_s.values(), default=math.inf)

    def held(self, view: HostView, endpoints: KeyedCollection[Endpoint], now_s: float) -> list[str]:
        """Returns the ids of the services whose new connections should wait.

        Services whose traffic goes only to their primary task are left out: their clients are refused, which makes them
        retry sooner. A `frontend` is a service's entry in the load balancer, and an `Endpoint` that of one task.
        """
        for pair in self._endpoints.advance(endpoints):
            for endpoint, delta in zip(pair, (-1, 1), strict=True):
                if endpoint is not None and (endpoint.ready or endpoint.stopping):
                    count(self._serving, (endpoint.service_id,), delta)
                    self._until_s[endpoint.service_id] = now_s + HOLD_S
        self._until_s = {
            service_id: until_s
            for service_id, until_s in self._until_s.items()
            if until_s > now_s and service_id not in self._serving
        }
        frontends = filter(None, map(view.frontend, self._until_s))
        return [frontend.service_id for frontend in frontends if not (frontend.idle or frontend.follows_primary)]
