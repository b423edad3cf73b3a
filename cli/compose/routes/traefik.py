"""Translates the routers in `traefik.*` labels into rules. Pure."""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Iterator, Mapping
from dataclasses import replace
from fnmatch import fnmatchcase

from cli.compose.routes.arranging import Keys, Rule, prefix_siblings
from cli.compose.routes.source import Labels, Source, node_of, split_list
from cli.compose.routes.traefik_middlewares import Context, keys_of
from cli.compose.routes.traefik_rule import Match, matches_of
from cli.compose.routes.traefik_services import balancer, balancer_keys, local, schemes
from cli.compose.routes.traefik_tcp import tcp_routes
from cli.compose.tree import Node, to_plain_values
from spec.http.routes import MATCHING, OF_FORWARDING
from spec.kinds import Integer

MIDDLEWARES_MAX = 32  # of a router, with those in chains
_GUARDS = {"auth", "allow_from", "rate_limit", "max_body_size", "respond"}
_WITHOUT_EFFECT = {
    r"(docker|swarm)\.network": "the proxy reaches tasks on every network",
    r"(docker|swarm)\.lbswarm": "the proxy balances between the tasks itself",
    r"constraints?(-label[\w-]*)?|tags|instance|zone|group|stack|scope": "it picks a Traefik; all routes are public",
    r"frontend\.(rule|entrypoints|priority|passhostheader|headers)|port|backend|protocol": "only Traefik 1 reads it",
}
_TO_HTTPS = re.compile(r"(?=.*(?:redir|force|to-|only))(?=.*(?:https|ssl|tls))")


class Traefik:
    """Translates a whole app's labels, because a router may use any service's middlewares and load balancers."""

    def __init__(self, labels: Mapping[str, Labels]) -> None:
        self._labels = {name: own.below("traefik") for name, own in labels.items()}
        self._middlewares = {name: own.below("http.middlewares").groups() for name, own in self._labels.items()}
        self._balancers = _plain_balancers(self._labels)
        self._used: set[str] = set()
        self.tcp: dict[str, list[Node]] = {}  # routes by service
        self.secrets: dict[str, Node] = {}  # the content of the secrets that routes refer to

    def rules(self, service: str, options: Source, http: Keys) -> Iterator[Rule]:
        """Yields a service's rules, and adds service-wide settings to `http`. `options` is `from_labels`."""
        labels = self._labels[service]
        with labels.strictly():
            if not (enable := labels.take("enable")).flag("true"):
                raise enable.refusal("is false; remove it or from_labels")
            balancers = labels.below("http.services").groups()
            own = {name: balancer(service, group, options, http) for name, group in balancers.items()}
            routers = labels.below("http.routers").groups()
            self.tcp[service] = list(tcp_routes(labels.below("tcp"), options))
            if udp := labels.below("udp").left:
                next(iter(udp.values())).refusal("has no equivalent in Fairway's routes; publish the port instead")
            if routers or self.tcp[service]:
                labels.pass_over(_WITHOUT_EFFECT)
            for name, router in routers.items():
                with router.strictly():
                    yield from self._router(service, name, router, options, balancer_keys(router, own, self._balancers))

    def warn_of_the_rest(self) -> None:
        for middlewares in self._middlewares.values():
            for name in sorted(middlewares.keys() - self._used):
                middlewares[name].at.warn("has no effect: no imported router uses this middleware")

    def _router(self, service: str, name: str, router: Labels, options: Source, to: Keys) -> Iterator[Rule]:
        at = router.need("rule")
        middlewares = router.take("middlewares")
        rank = (-(router.take("priority").parsed(Integer(-(1 << 63), 1 << 63), "0") or len(at.text())),)
        router.take("rulesyntax").text("")  # both syntax versions are supported
        router.pass_over({"observability": "routes have metrics, and a log where access_log is set"})
        try:
            matches = matches_of(at.text())
        except ValueError as error:
            raise at.refusal(str(error)) from None
        for tls in schemes(router, options):
            for match in matches:
                chain = self._chain(middlewares, options, Context(match.route, tls is not None, self.secrets))
                keys = _keys(middlewares, chain, to)
                yield from _rules(Rule(at, service, name, match.host, match.route, keys, rank, tls), match)

    def _chain(self, names: Source, options: Source, context: Context) -> list[tuple[Source, Keys]]:
        found: list[tuple[Source, Keys]] = []
        pending = deque(split_list(names))
        for _ in range(MIDDLEWARES_MAX + 1):
            if not pending:
                return found
            name = local(pending.popleft())
            self._used.add(name)
            if own := next((key for key in options.node.entries("middlewares") if local(key) == name), None):
                found.append(_replacement(options["middlewares"][own]))
                continue
            for kind, labels in self._definition(name, names, context.secure).groups().items():
                with labels.strictly():
                    if kind == "chain":
                        pending.extendleft(reversed(split_list(labels.need("middlewares"))))
                    else:
                        found.append((labels.at, keys_of(name, kind, labels, context)))
        raise names.refusal(f"leads to more than {MIDDLEWARES_MAX} middlewares, or to a chain that contains itself")

    def _definition(self, name: str, at: Source, secure: bool) -> Labels:
        found = [defined[name] for defined in self._middlewares.values() if name in defined]
        if not found and not secure and _TO_HTTPS.match(name):  # a wrong guess lets no request in
            at.warn(f"names {name}, which no label of the app defines; it is taken as a redirect to HTTPS")
            return Labels({"redirectscheme.scheme": Source(Node("https", at.node.place), at.path, at.findings)}, at)
        if not found:
            raise at.refusal(f"names {name}, which no label of the app defines; define it in from_labels.middlewares")
        if (
            len({frozenset((key, value.text("")) for key, value in definition.left.items()) for definition in found})
            > 1
        ):
            raise at.refusal(f"names {name}, which several services define in different ways")
        return Labels(dict(found[0].left), at)


def _plain_balancers(labels: Mapping[str, Labels]) -> dict[str, Keys]:
    """Returns the load balancers that are defined by a single service, with only a port."""
    parts: dict[str, list[tuple[str, str, Source]]] = {}
    for service, service_labels in labels.items():
        for key, label in service_labels.left.items():
            if found := re.fullmatch(r"http\.services\.([^.]+)\.(.*)", key):
                parts.setdefault(found[1], []).append((service, found[2], label))
    return {
        name: {"backends": [{"service": service, "port": label.node}]}
        for name, ((service, key, label), *others) in parts.items()
        if key == "loadbalancer.server.port" and not others
    }


def _rules(rule: Rule, match: Match) -> Iterator[Rule]:
    rule, path = replace(rule, excluded=match.excluded, host_pattern=match.host_pattern), rule.match.path
    if match.host_pattern:
        rule.at.warn(f"takes all of {match.host} that has no router of its own, not only {match.host_pattern}")
    yield rule
    if path[-1:] in ("", "/"):
        return
    if not rule.keys.keys() & _GUARDS:
        rule.at.warn(f"takes {path} and the paths below it, but no longer such as {path}x")
        return
    rest = prefix_siblings(path)  # these paths must not fall through to a router without the restriction
    rest.MergeFrom(rule.match)
    rest.ClearField("path")
    yield replace(rule, match=rest, keys={"respond": 404} if "rewrite" in rule.keys else rule.keys)


def _keys(names: Source, chain: list[tuple[Source, Keys]], to: Keys) -> Keys:
    keys: Keys = {}
    for at, more in [*chain, (names, to)]:
        if "auth" in more:
            keys = _without_clearing(keys, node_of(more["auth"], at.node.place))
        _check_order(names, keys, more)
        for key, value in more.items():
            if value is not None:
                node = node_of(value, at.node.place)
                keys[key] = _merge_values(keys[key], node, key, names) if keys.get(key) else node
        if keys.keys() & {"redirect", "respond"}:
            return {key: value for key, value in keys.items() if key not in OF_FORWARDING}
    return keys


def _without_clearing(keys: Keys, auth: Node) -> Keys:
    """Drops the route's removal of headers that the authentication service sets.

    The proxy already strips those from client requests, and the route would remove them after authentication has set
    them.
    """
    passed = auth.at("external", "headers")
    changes = keys.get("request_headers")
    removed = changes.get("remove") if changes else None
    if not (changes and passed and passed.is_list and removed and removed.is_list):
        return keys
    patterns = {str(header.value).lower() for header in passed.value} - {"authorization"}
    left = [
        header
        for header in removed.value
        if not any(fnmatchcase(str(header.value).lower(), pattern) for pattern in patterns)
    ]
    return keys | {"request_headers": changes.with_entries({"remove": Node(left, removed.place)})}


def _check_order(names: Source, before: Keys, keys: Keys) -> None:
    """Checks the middleware order against the proxy's fixed order: redirects, authentication, request changes."""
    if "auth" in keys and not node_of(keys["auth"], names.node.place).get("basic"):
        changes = to_plain_values(before["request_headers"]) if "request_headers" in before else {}
        harmless = isinstance(changes, dict) and {"set": {}, "remove": []} | changes in (
            {"set": sent, "remove": []} for sent in ({}, {"x-forwarded-proto": "https"})
        )
        if "rewrite" in before or not harmless:
            raise names.refusal("must list authentication before middlewares that change the request")
    if keys.get("redirects") and "rewrite" in before:
        raise names.refusal("must list redirectregex before middlewares that change the path")
    if keys.get("redirects") and "auth" in before:
        names.warn("has redirectregex after authentication; Fairway redirects first")


def _replacement(given: Source) -> tuple[Source, Keys]:
    if not given.node.is_mapping:
        raise given.refusal("must be a mapping with keys of a route")
    for key in given.node.value.keys() & {*MATCHING, "name", "tls", "allow_http"}:
        given[key].refusal("belongs to the router, not to a middleware")
    return given, given.node.value


def _merge_values(old: Node, new: Node, key: str, at: Source) -> Node:
    one = to_plain_values(old)
    other = to_plain_values(new)
    if key == "compress" and one == other:
        return old
    if key == "redirects" and old.is_list and new.is_list:
        return Node([*old.value, *new.value], old.place)
    if old.is_mapping and new.is_mapping:
        if (
            key == "rewrite"
            and (one.keys() == {"host"}) != (other.keys() == {"host"})
            and not one.keys() & other.keys()
        ):
            return old.with_entries(new.value)
        # Responses pass through middlewares in reverse.
        first, last = (one, other) if key == "request_headers" else (other, one)
        if key.endswith("_headers") and (changes := _combine_header_changes(first, last)):
            return node_of(changes, new.place)
    raise at.refusal(f"has several middlewares that set {key}; make one of them")


def _combine_header_changes(first: Keys, last: Keys) -> Keys | None:
    """Combines two successive sets of header changes into one. Returns None if that is not possible."""
    shapes = {"set": dict, "add": dict, "remove": list}
    if not all(type(part) is shapes.get(verb) for verb, part in (*first.items(), *last.items())):
        return None
    earlier = {str(name).lower() for part in first.values() for name in part}
    if any(name.lower() in earlier for name in last.get("add", ())):
        return None
    later = {str(name).lower() for part in last.values() for name in part}
    kept = {
        verb: {name: value for name, value in first.get(verb, {}).items() if name.lower() not in later}
        | last.get(verb, {})
        for verb in ("set", "add")
    }
    removed = [name for name in first.get("remove", ()) if str(name).lower() not in later]
    return {**kept, "remove": removed + last.get("remove", [])}
