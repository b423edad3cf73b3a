"""Remembers which routes have passed validation, so that a deploy validates only those that it changes."""

from __future__ import annotations

import hashlib
import threading
from collections import OrderedDict
from collections.abc import Iterable, Mapping, Sequence

from net.proxy.identity_headers import identity_headers_of
from net.proxy.model import ProxySettings, full_name
from proto.http_pb2 import Http, Route
from proto.objects_pb2 import Frontend
from spec.http.files import proxy_files

ROUTES_MAX = 50_000  # about 8 MB; the least recently deployed route is evicted


class AcceptedRoutes:
    """Holds the digests of validated routes. Thread-safe."""

    def __init__(self) -> None:
        self._digests: OrderedDict[bytes, None] = OrderedDict()
        self._lock = threading.Lock()

    def __contains__(self, digest: bytes) -> bool:
        return digest in self._digests

    def add(self, digests: Iterable[bytes]) -> None:
        with self._lock:
            for digest in digests:
                self._digests[digest] = None
                self._digests.move_to_end(digest)
            while len(self._digests) > ROUTES_MAX:
                self._digests.popitem(last=False)


def digests_of(
    routes: Sequence[tuple[Frontend, Route]],
    services: Sequence[Frontend],
    contents: Mapping[str, bytes],
    settings: ProxySettings,
) -> list[bytes]:
    """Returns for each route a digest of everything that decides its validity.

    That is the route itself, its files, and `services` without their routes.
    """
    files = {name: _digest(content) for name, content in contents.items()}

    def with_files(http: Http) -> bytes:
        file_digests = (files.get(file.file_id, b"") for file in proxy_files(http))
        return _digest(http.SerializeToString(deterministic=True), *file_digests)

    shared_digest = _digest(
        repr(settings).encode(),
        *(
            full_name(service).encode() + with_files(service.http) + service.export.SerializeToString()
            for service in services
        ),
    )
    digests = []
    for service, route in routes:
        single_route = Http(routes=[route])
        single_route.routes[0].ClearField("name")  # the default name is the position, which changes with other routes
        digests.append(_digest(shared_digest, service.service.encode(), with_files(single_route)))
    if any(route.underscore_headers for _, route in routes):
        # A route that allows underscores in header names has a filter with a pattern. The pattern covers the headers
        # that other routes' authentication sets, so it can grow too large because of those routes.
        dependent_indexes = [
            index for index, (_, route) in enumerate(routes) if route.underscore_headers or identity_headers_of(route)
        ]
        combined_digest = _digest(*(digests[index] for index in dependent_indexes))
        for index in dependent_indexes:
            digests[index] = _digest(digests[index], combined_digest)
    return digests


def _digest(*parts: bytes) -> bytes:
    return hashlib.sha256(b"".join(len(part).to_bytes(8) + part for part in parts)).digest()
