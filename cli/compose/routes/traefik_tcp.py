"""Translates the routers in `traefik.tcp.*` labels into TCP routes. Pure.

`options` is the service's `from_labels` setting, and `Keys` are a route's settings. Labels are consumed as they are
read, and `strictly()` reports those that a block leaves unread.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping

from cli.compose.routes.arranging import Keys, route_name
from cli.compose.routes.source import Labels, Source, node_of, split_list
from cli.compose.routes.traefik_services import balancer_keys, entry_schemes, schemes, without_provider
from cli.compose.tree import Node
from spec.http.fields import PORT

_HOST_SNI = r"\s*HostSNI\(\s*`[\w.-]+`(?:\s*,\s*`[\w.-]+`)*\s*\)\s*"
_PUBLISH_HINT = "TCP routes take TLS on port 443 by host name; for other connections, publish a port"


def tcp_routes(labels: Labels, options: Source) -> Iterator[Node]:
    """Yields the routes for one service's labels under `traefik.tcp`."""
    with labels.strictly():
        services = {name: _service(group) for name, group in labels.below("services").groups().items()}
        middlewares = labels.below("middlewares").groups()
        for name, router in labels.below("routers").groups().items():
            with router.strictly():
                yield _route(name, router, options, balancer_keys(router, services, {}), middlewares)


def _service(labels: Labels) -> Keys:
    keys: Keys = {}
    with labels.strictly():
        keys["port"] = labels.need("loadbalancer.server.port").parsed(PORT)
        version = labels.take("loadbalancer.proxyprotocol.version")
        keys["tcp"] = {"proxy_protocol": version.choice("1", "2") if version else None}
    return keys


def _route(name: str, router: Labels, options: Source, keys: Keys, middlewares: Mapping[str, Labels]) -> Node:
    rule = router.need("rule")
    if not re.fullmatch(rf"{_HOST_SNI}(?:\|\|{_HOST_SNI})*", rule.text()):
        raise rule.refusal(f"must be HostSNI with host names: {_PUBLISH_HINT}")
    if "respond" in keys:
        raise rule.refusal("needs a service")
    passthrough = router.take("tls.passthrough").flag()
    if passthrough:
        router.take("tls").flag()
        router.discard_with_warning({r"tls\.(certresolver|domains\[\d+\])": "the service ends TLS"})
        secure = "https" in (entry_schemes(router.take("entrypoints"), options) or {"https"})
    else:
        secure = any(key.startswith("tls") for key in router.unread)
        keys["tls"] = schemes(router, options)[-1]
    if not secure or not (passthrough or keys["tls"]):
        raise rule.refusal(f"needs tls and an entry point for HTTPS: {_PUBLISH_HINT}")
    if names := router.take("middlewares"):
        keys["allow_from"] = _allowed_sources(names, middlewares)
    keys["tcp"] = {**keys.get("tcp", {}), "tls": "passthrough" if passthrough else "terminate"}
    hosts = re.findall("`([^`]*)`", rule.text())
    return node_of({"name": route_name(f"tcp-{name}"), "hosts": hosts, **keys}, rule.node.place)


def _allowed_sources(names: Source, middlewares: Mapping[str, Labels]) -> list[str]:
    middleware = middlewares.get(without_provider(names.text().strip()))
    supported_keys = ({"ipallowlist.sourcerange"}, {"ipwhitelist.sourcerange"})
    if middleware is None or middleware.unread.keys() not in supported_keys or not split_list(middleware.at):
        raise names.refusal("must name one ipallowlist that the labels of this service define")
    return split_list(middleware.at)
