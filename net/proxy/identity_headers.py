"""Tracks the headers in which a route's authentication passes the caller's identity to a service (`Frontend`). Pure.

The service cannot see which route a request took, so clients must not be able to set these identity headers on any
route to that service.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from net.proxy.checker_protocol import USER
from net.proxy.model import ClosedRoute
from proto.http_pb2 import Route
from proto.objects_pb2 import Frontend
from spec.http.routes import forwards


class IdentityHeaders:
    def __init__(self, services: Iterable[Frontend], closed: Iterable[ClosedRoute] = ()) -> None:
        """Indexes the headers by service.

        Routes that cannot be applied (`closed`) count too, since their services still trust those headers.
        """
        self._by_service: dict[tuple[str, str, str], set[str]] = defaultdict(set)
        routes = [(service, route) for service in services for route in service.http.routes]
        for service, route in (*routes, *((closed_route.service, closed_route.route) for closed_route in closed)):
            if names := identity_headers_of(route):
                for receiver in _receivers(service, route):
                    self._by_service[receiver] |= names

    def removed_on(self, service: Frontend, route: Route) -> list[str]:
        """Returns the headers to remove from client requests on one of the service's routes."""
        receiver_headers = (self._by_service.get(receiver, ()) for receiver in _receivers(service, route))
        return sorted(identity_headers_of(route).union(*receiver_headers))


def identity_headers_of(route: Route) -> set[str]:
    """Returns the identity headers that the route's authentication sets."""
    names = {name.lower() for name in (*route.jwt_auth.claims, *route.external_auth.headers)}
    if route.HasField("basic_auth"):
        names.add(USER)
    return names - {"authorization"}  # the client's credentials


def _receivers(service: Frontend, route: Route) -> list[tuple[str, str, str]]:
    """Returns the tenant, app and name of the services that get the route's requests."""
    if not forwards(route):
        return []
    names = [backend.service for backend in route.backends] or [service.service]
    return [(service.tenant, service.app, name) for name in (*names, *(mirror.service for mirror in route.mirrors))]
