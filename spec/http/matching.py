"""Matches requests to routes by the same rules as the proxy, for `fairway route test`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from proto.http_pb2 import Route
from spec.http.patterns import compiled
from spec.http.service import ANY_HOST


@dataclass(frozen=True)
class Request:
    method: str
    path: str  # as returned by paths.routed_path
    headers: Mapping[str, str]  # names in lower case
    query: Mapping[str, str]


def names_covering(host: str) -> list[str]:
    """Returns the `hosts` entries that would match a host name, most specific first."""
    labels = host.split(".")
    return [host, *(".".join(["*", *labels[start:]]) for start in range(1, len(labels))), ANY_HOST]


def is_within(host: str, domain: str) -> bool:
    """Returns whether every name that `host` matches is the domain or one of its subdomains."""
    return f".{host}".endswith(f".{domain}")


def mismatch(route: Route, request: Request) -> str:
    """Returns why the request does not match the route, or "" if it does."""
    path = request.path.partition(";")[0]
    if route.exact_path and path != route.exact_path:
        return f"the path is not {route.exact_path}"
    if route.path_pattern and not compiled(route.path_pattern).fullmatch(path):
        return f"the path does not match {route.path_pattern}"
    if not f"{path}/".startswith(f"{route.path.rstrip('/')}/"):
        return f"the path is not below {route.path}"
    if route.methods and request.method not in route.methods:
        return f"the method is not {' or '.join(route.methods)}"
    for name, value in sorted(route.headers.items()):
        if request.headers.get(name.lower()) != value:
            return f"header {name} is not {value!r}"
    for name, value in sorted(route.query.items()):
        if request.query.get(name) != value:
            return f"query parameter {name} is not {value!r}"
    return ""
