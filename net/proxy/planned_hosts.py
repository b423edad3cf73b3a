"""Keeps the virtual hosts of one plan for the next, so that a change costs only what it touches."""

from __future__ import annotations

import copy
import dataclasses
import hashlib
from collections import defaultdict
from collections.abc import Callable, Hashable, Sequence

from net.proxy.parts import Parts, Piece
from net.proxy.syntax import Json
from net.proxy.table import Entry
from proto.http_pb2 import Route
from proto.objects_pb2 import Frontend


class PlannedHosts:
    """A virtual host may depend on its routes, on the services and tasks of their apps, on secrets, and on the other
    fields of DesiredProxy. Of other routes it may know only the headers that they vouch for."""

    def __init__(self) -> None:
        self._around: object = None
        self._apps: dict[tuple[str, str], bytes] = {}
        self._before: dict[Hashable, Piece] = {}
        self._now: dict[Hashable, Piece] = {}

    def begin(self, parts: Parts) -> None:
        """Before each plan."""
        desired = parts.desired
        own = ("services", "endpoints", "abortable", "secret", "crossings", "offers", "closed_routes")
        around = [parts.settings, *(getattr(desired, e.name) for e in dataclasses.fields(desired) if e.name not in own)]
        self._before, self._now = self._now, {}
        if around != self._around:
            self._around, self._before = copy.deepcopy(around), {}
        apps: dict[tuple[str, str], list[object]] = defaultdict(list)
        for service in desired.services:
            tasks = [each.SerializeToString() for each in desired.endpoints.get(service.service_id, ())]
            vouched = parts.vouched.removed_on(service, Route())
            apps[service.tenant, service.app].append((_without_routes(service), tasks, vouched))
        self._apps = {app: hashlib.sha256(repr(told).encode()).digest() for app, told in apps.items()}

    def get(self, parts: Parts, about: Hashable, entries: Sequence[Entry], plan: Callable[[Parts], Json]) -> Json:
        """`about`: what else `plan` is given. Nobody may change the result."""
        key = about, *map(self._identity, entries)
        piece = self._before.get(key)
        if piece is None or not parts.still_holds(piece):
            piece = parts.apart(plan)
        self._now[key] = piece
        return parts.take(piece)

    def _identity(self, entry: Entry) -> Hashable:
        service, route = entry.service, entry.route.SerializeToString(deterministic=True)
        return self._apps.get((service.tenant, service.app)), service.service_id, entry.label, entry.closed, route


def _without_routes(service: Frontend) -> bytes:
    rest = Frontend()
    rest.CopyFrom(service)
    if rest.HasField("http"):
        rest.http.ClearField("routes")
    return rest.SerializeToString(deterministic=True)
