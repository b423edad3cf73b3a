"""Warns when routes imported from Traefik or Caddy labels would be served over plain HTTP.

The old proxy often enabled TLS, or a redirect to it, for a whole entry point, which the labels do not show. A `Rule` is
one of that proxy's routing rules: `at` is the label that defines it, and `keys` are the settings of its route.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from cli.compose.routes.arranging import Rule
from cli.compose.routes.source import Source
from proto.http_pb2 import Route
from spec.http.patterns import redirect_of
from spec.http.service import ANY_HOST


def warn_of_plain_http(rules: Sequence[Rule], labels: Collection[Source]) -> None:
    """Warns about the proxy's rules that are served over plain HTTP. Only those from `labels` are checked."""
    https_hosts = {rule.host for rule in rules if rule.tls}
    plain_hosts: dict[tuple[Source, bool], dict[str, None]] = {}
    for rule in rules:
        if rule.at not in labels or (rule.tls and not rule.keys["allow_http"]):
            continue
        if not _never_reaches_service(rule) or rule.host not in {*https_hosts, ANY_HOST}:
            name = "any host name" if rule.host == ANY_HOST else rule.host
            plain_hosts.setdefault((rule.at, rule.host in https_hosts), {})[name] = None
    for (source, has_https), hosts in plain_hosts.items():
        if has_https:
            source.warn(
                f"is served over plain HTTP too, for {', '.join(hosts)}; without a rule for HTTP, that redirects"
            )
        else:
            source.warn(
                f"is served over plain HTTP, without HTTPS, for {', '.join(hosts)}; "
                "for HTTPS, set x-fairway.http.from_labels.tls and use no entry point for HTTP"
            )


def _never_reaches_service(rule: Rule) -> bool:
    keys = rule.effect[2]  # the route's settings, as plain values
    if keys.keys() & {"redirect", "respond"}:
        return True
    start = f"http://{rule.host.replace('*', 'any')}{(rule.match.exact_path or rule.match.path).rstrip('/')}"
    try:
        route = Route(redirects=keys.get("redirects"))
        return all(redirect_of(route, start + path) for path in ("/", "/a", "/a/b.c?d=e"))
    except (ValueError, TypeError):  # route validation reports the error
        return False
