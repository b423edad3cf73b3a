"""The routers in `traefik.*` labels as rules. Pure."""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Iterator, Mapping

from cli.compose.routes.arranging import Keys, Rule, beside
from cli.compose.routes.source import Labels, Source, listed, node_of
from cli.compose.routes.traefik_middlewares import keys_of
from cli.compose.routes.traefik_rule import matches_of
from cli.compose.tree import Node, plain
from proto.http_pb2 import Route
from spec.http.fields import PORT
from spec.http.routes import LETS_ENCRYPT, MATCHING, OF_FORWARDING
from spec.kinds import Integer, one_of

MIDDLEWARES_MAX = 32  # of a router, with those in chains
_IS_SECURE = {"web": False, "http": False, "websecure": True, "https": True}
_GUARDS = {"auth", "allow_from", "rate_limit", "max_body_size", "respond"}
_WITHOUT_EFFECT = {
    "docker.network": "the proxy reaches tasks on every network",
    "swarm.network": "the proxy reaches tasks on every network",
    "frontend.rule": "only Traefik 1 reads it",
    "port": "only Traefik 1 reads it",
}


class Traefik:
    """The labels of a whole app: a router may use the middlewares of any service."""

    def __init__(self, labels: Mapping[str, Labels]) -> None:
        self._labels = {name: each.below("traefik") for name, each in labels.items()}
        self._middlewares = {name: each.below("http.middlewares").groups() for name, each in self._labels.items()}
        self._used: set[str] = set()

    def rules(self, service: str, options: Source, http: Keys) -> Iterator[Rule]:
        """`options`: those of `from_labels`. `http` gets what the labels say of the service as a whole."""
        labels = self._labels[service]
        with labels.strictly():
            if not (enable := labels.take("enable")).flag("true"):
                raise enable.refusal("is false; remove it or from_labels")
            ports = {name: _port(each, http) for name, each in labels.below("http.services").groups().items()}
            routers = labels.below("http.routers").groups()
            for key, why in _WITHOUT_EFFECT.items() if routers else ():
                if label := labels.take(key):
                    label.warn(f"has no effect: {why}")
            for name, router in routers.items():
                with router.strictly():
                    yield from self._router(service, name, router, options, _chosen_port(router, ports))

    def warn_of_the_rest(self) -> None:
        for service, labels in self._labels.items():
            if (routers := labels.below("http.routers")).left:
                routers.at.warn(f"has no effect, nor have its middlewares: {service} lacks x-fairway.http.from_labels")
            for name in sorted(self._middlewares[service].keys() - self._used):
                self._middlewares[service][name].at.warn("has no effect: no imported router uses this middleware")

    def _router(self, service: str, name: str, router: Labels, options: Source, port: int | None) -> Iterator[Rule]:
        at, middlewares = router.need("rule"), router.take("middlewares")
        rank = (-(router.take("priority").parsed(Integer(-(1 << 63), 1 << 63), "0") or len(at.text())),)
        try:
            matches = matches_of(at.text())
        except ValueError as error:
            raise at.refusal(str(error)) from None
        for tls in _schemes(router, options):
            for host, match in matches:
                keys = self._keys(middlewares, options, match, {"port": port}, secure=tls is not None)
                yield Rule(at, service, name, host, match, keys, rank, tls)
                if match.path[-1:] in ("", "/"):
                    continue
                if not keys.keys() & _GUARDS:
                    at.warn(f"takes {match.path} and the paths below it, but no longer such as {match.path}x")
                    continue
                rest = beside(match.path)  # these must not fall to a router without the guard
                rest.MergeFrom(match)
                rest.ClearField("path")
                yield Rule(at, service, name, host, rest, {"respond": 404} if "rewrite" in keys else keys, rank, tls)

    def _keys(self, names: Source, options: Source, match: Route, keys: Keys, secure: bool) -> Keys:
        for at, more in self._chain(names, options, match):
            if secure and isinstance(more.get("redirect"), dict):  # of redirectscheme
                continue
            if "auth" in more and keys.keys() & {"rewrite", "request_headers"}:
                raise names.refusal("must list authentication before middlewares that change the request")
            for key, value in more.items():
                if value is not None:
                    node = node_of(value, at.node.place)
                    keys[key] = _joined(keys[key], node, key, names) if keys.get(key) else node
            if keys.keys() & {"redirect", "respond"}:
                return {key: value for key, value in keys.items() if key not in OF_FORWARDING}
        return keys

    def _chain(self, names: Source, options: Source, match: Route) -> list[tuple[Source, Keys]]:
        found: list[tuple[Source, Keys]] = []
        left = deque(listed(names))
        for _ in range(MIDDLEWARES_MAX + 1):
            if not left:
                return found
            name = _local(left.popleft())
            self._used.add(name)
            if own := next((key for key in options.node.entries("middlewares") if _local(key) == name), None):
                found.append(_replacement(options["middlewares"][own]))
                continue
            for kind, labels in self._definition(name, names).groups().items():
                with labels.strictly():
                    if kind == "chain":
                        left.extendleft(reversed(listed(labels.need("middlewares"))))
                    else:
                        found.append((labels.at, keys_of(name, kind, labels, match)))
        raise names.refusal(f"leads to more than {MIDDLEWARES_MAX} middlewares, or to a chain that contains itself")

    def _definition(self, name: str, at: Source) -> Labels:
        found = [each[name] for each in self._middlewares.values() if name in each]
        if not found:
            raise at.refusal(f"names {name}, which no label of the app defines; define it in from_labels.middlewares")
        if len({frozenset((key, one.text("")) for key, one in each.left.items()) for each in found}) > 1:
            raise at.refusal(f"names {name}, which several services define in different ways")
        return Labels(dict(found[0].left), at)


def _local(name: str) -> str:
    return re.sub("@(docker|swarm)$", "", name.lower())


def _replacement(given: Source) -> tuple[Source, Keys]:
    if not given.node.is_mapping:
        raise given.refusal("must be a mapping with keys of a route")
    for key in given.node.value.keys() & {*MATCHING, "name", "tls", "allow_http"}:
        given[key].refusal("belongs to the router, not to a middleware")
    return given, given.node.value


def _joined(old: object, new: Node, key: str, at: Source) -> Node:
    """Only changes of different headers add up."""
    if key.endswith("_headers") and isinstance(old, Node) and old.is_mapping and new.is_mapping:
        one, other = plain(old), plain(new)
        shapes = {"set": dict, "add": dict, "remove": list}
        parts = [*one.items(), *other.items()]
        if all(type(part) is shapes.get(verb) for verb, part in parts):
            names = [str(name).lower() for _, part in parts for name in part]
            if len(set(names)) == len(names):
                joined = {verb: one.get(verb, {}) | other.get(verb, {}) for verb in ("set", "add")}
                return node_of({**joined, "remove": one.get("remove", []) + other.get("remove", [])}, new.place)
    raise at.refusal(f"has several middlewares that set {key}; make one of them")


def _port(labels: Labels, http: Keys) -> int | None:
    port = None
    with labels.strictly():
        if label := labels.take("loadbalancer.server.port"):
            port = label.parsed(PORT)
            http.setdefault("port", label.node)
        if not (label := labels.take("loadbalancer.passhostheader")).flag("true"):
            label.refusal("must be true; a route changes the host name by rewrite.host")
        sticky = "sticky" if labels.take("loadbalancer.sticky.cookie").flag() else ""
        wanted = {
            "protocol": labels.take("loadbalancer.server.scheme").word("http", "h2c"),
            "sticky_cookie": labels.take("loadbalancer.sticky.cookie.name").text(sticky) or None,
        }
        for key, value in wanted.items():
            if http.setdefault(key, value) != value:
                labels.at.refusal(f"needs another {key} than the service's other ports, which all share one")
    return port


def _chosen_port(router: Labels, ports: Mapping[str, int | None]) -> int | None:
    if not (label := router.take("service")):
        if len(ports) > 1:
            raise router.at.refusal(f"needs a label that names its service: {one_of(list(ports))}")
        return next(iter(ports.values()), None)
    if (name := _local(label.text())) not in ports:
        raise label.refusal(f"names {name}, which the labels of this service do not define")
    return ports[name]


def _schemes(router: Labels, options: Source) -> list[Node | None]:
    """`tls` of a route for HTTPS, None for HTTP."""
    points, resolver = router.take("entrypoints"), router.take("tls.certresolver")
    for name in listed(points):
        if name.lower() not in _IS_SECURE:  # it may be open to a private network only
            raise points.refusal(f"names {name}; routes are public on ports 80 (web, http) and 443 (websecure, https)")
    tls = options["tls"].whole()
    secure = {_IS_SECURE[name.lower()] for name in listed(points)} or {tls is not None}
    if router.take("tls").flag() or resolver:
        secure = {True}
    if True in secure and tls is None:
        if not resolver:
            raise router.at.refusal("needs a certificate: set from_labels.tls to an issuer or a secret")
        if resolver.text() != LETS_ENCRYPT:
            resolver.warn(f"is taken as the issuer {LETS_ENCRYPT}; from_labels.tls chooses another")
        tls = Node(LETS_ENCRYPT, resolver.node.place)
    return [tls if each else None for each in sorted(secure)]
