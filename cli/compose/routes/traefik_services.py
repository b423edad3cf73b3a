"""Translates a Traefik router's entry points, TLS settings and load balancers. Pure.

`options` is the service's `from_labels` setting, and `Keys` are a route's settings. Labels are consumed as they are
read, and `strictly()` reports those that a block leaves unread.
"""

from __future__ import annotations

import re
from collections.abc import Mapping

from cli.compose.routes.arranging import Keys
from cli.compose.routes.source import Labels, Source, split_list
from cli.compose.tree import Node
from spec.http.fields import PORT
from spec.http.routes import LETS_ENCRYPT
from spec.kinds import one_of

_SCHEMES = {"web": "http", "http": "http", "websecure": "https", "websecured": "https", "https": "https"}
_BALANCER_WITHOUT_EFFECT = {
    "healthcheck": "a task gets requests while the healthcheck of its service passes",
    "responseforwarding": "the proxy passes on responses as they come",
    "serverstransport": "Fairway does not read Traefik's files; see from_labels.backend_tls",
    r"sticky\.cookie\.(secure|httponly|samesite|maxage)": "the cookie is HttpOnly, and ends with the browser's session",
}


def without_provider(name: str) -> str:
    """Returns a Traefik name in lower case, without its @docker or @swarm suffix."""
    return re.sub("@(docker|swarm)$", "", name.lower())


def entry_schemes(entry_points: Source, options: Source) -> set[str]:
    """Returns the entry points' schemes. Raises Refused for an unknown entry point, which may be private."""
    overrides = {key.lower(): options["entrypoints"][key] for key in options.node.entries("entrypoints")}
    schemes_in_use = set()
    for name in split_list(entry_points):
        override = overrides.get(name.lower())
        if not (
            scheme := override.choice("http", "https") if override else _SCHEMES.get(re.sub("[-_]", "", name.lower()))
        ):
            raise entry_points.refusal(
                f"names {name}, which may be private, while routes are public on ports 80 and 443; "
                f"if that is right, set from_labels.entrypoints.{name} to http or https"
            )
        schemes_in_use.add(scheme)
    return schemes_in_use


def schemes(router: Labels, options: Source) -> list[Node | None]:
    """Returns one entry per scheme that the router serves: None for HTTP, and the route's `tls` value for HTTPS."""
    entry_point_schemes = entry_schemes(router.take("entrypoints"), options)
    resolver = router.take("tls.certresolver")
    tls = options["tls"].raw_node()
    secure = {scheme == "https" for scheme in entry_point_schemes} or {tls is not None}
    domains = router.discard_with_warning({r"tls\.domains\[\d+\]": "each host name gets a certificate of its own"})
    if (tls_options := router.take("tls.options")).text("default").partition("@")[0] != "default":
        raise tls_options.refusal("has no equivalent in Fairway's routes, and may require certificates of clients")
    if router.take("tls").flag() or resolver or domains or tls_options:
        secure = {True}
    if True in secure and tls is None:
        if not resolver:
            raise router.at.refusal("needs a certificate: set from_labels.tls to an issuer or a secret")
        if resolver.text() != LETS_ENCRYPT:
            resolver.warn(f"is taken as the issuer {LETS_ENCRYPT}; from_labels.tls chooses another")
        tls = Node(LETS_ENCRYPT, resolver.node.place)
    return [tls if is_secure else None for is_secure in sorted(secure)]


def balancer(service: str, labels: Labels, options: Source, http: Keys) -> Keys:
    """Returns the keys for routes to this load balancer, and adds service-wide settings to `http`."""
    keys: Keys = {}
    settings = labels.below("loadbalancer")
    with labels.strictly(), settings.strictly():
        if label := settings.take("server.port"):
            keys["port"] = label.parsed(PORT)
            http.setdefault("port", label.node)
        if not (label := settings.take("passhostheader")).flag("true"):
            label.warn(f"is false, so the service gets {service} as the host name, not the address of its task")
            keys["rewrite"] = {"host": service}
        settings.take("strategy").choice("wrr")
        sticky_flags = [settings.take("sticky").flag(), settings.take("sticky.cookie").flag()]
        sticky_flags.append(any(key.startswith("sticky.cookie.") for key in settings.unread))
        cookie = settings.take("sticky.cookie.name").text("sticky" if any(sticky_flags) else "") or None
        settings.discard_with_warning(_BALANCER_WITHOUT_EFFECT)
        if http.setdefault("sticky_cookie", cookie) != cookie:
            labels.at.refusal("needs another sticky_cookie than the service's other ports, which all share one")
        scheme = (label := settings.take("server.scheme")).choice("http", "h2c", "https")
        if http.setdefault("protocol", "http" if scheme == "https" else scheme) != scheme:
            keys["protocol"] = scheme
        if scheme == "https":
            keys["backend_tls"] = options["backend_tls"].raw_node() or {"verify": False}
            if not options["backend_tls"]:
                label.warn(
                    "is https, and any certificate of the service is accepted; from_labels.backend_tls checks it"
                )
    return keys


def balancer_keys(router: Labels, local_balancers: Mapping[str, Keys], app_balancers: Mapping[str, Keys]) -> Keys:
    """Returns the keys of the router's load balancer, defined by its own Compose service or by another."""
    if not (label := router.take("service")):
        if len(local_balancers) > 1:
            raise router.at.refusal(f"needs a label that names its service: {one_of(list(local_balancers))}")
        return dict(next(iter(local_balancers.values()), {}))
    balancers = {"noop@internal": {"respond": 404}, **app_balancers, **local_balancers}
    if (name := without_provider(label.text())) not in balancers:
        raise label.refusal(f"names {name}, which the labels of this service do not define")
    return dict(balancers[name])
