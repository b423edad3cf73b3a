"""Translates the routers in `traefik.*` labels into rules. Pure.

A `Source` is an input value with its location, and `Keys` are a route's settings. Labels are consumed as they are read,
and a `with ...strictly()` block reports those that it leaves unread as errors. A rule is a router's entry for one host
name and scheme, which arranging.py converts into a Fairway route.
"""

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
from cli.compose.routes.traefik_services import balancer, balancer_keys, schemes, without_provider
from cli.compose.routes.traefik_tcp import tcp_routes
from cli.compose.tree import Node, to_plain_values
from spec.http.routes import FORWARDING_KEYS, MATCHING
from spec.kinds import Integer

MIDDLEWARES_MAX = 32  # per router, including those in chains
_RESTRICTING_KEYS = {"auth", "allow_from", "rate_limit", "max_body_size", "respond"}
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
        self._labels = {name: service_labels.below("traefik") for name, service_labels in labels.items()}
        self._middlewares = {
            name: service_labels.below("http.middlewares").groups() for name, service_labels in self._labels.items()
        }
        self._balancers = _plain_balancers(self._labels)
        self._used_middlewares: set[str] = set()
        self.tcp: dict[str, list[Node]] = {}  # routes by service
        self.secrets: dict[str, Node] = {}  # the content of the secrets that routes refer to

    def rules(self, service: str, options: Source, http: Keys) -> Iterator[Rule]:
        """Yields a service's rules, and adds service-wide settings to `http`. `options` is `from_labels`."""
        labels = self._labels[service]
        with labels.strictly():
            if not (enable := labels.take("enable")).flag("true"):
                raise enable.refusal("is false; remove it or from_labels")
            balancers = labels.below("http.services").groups()
            local_balancers = {name: balancer(service, group, options, http) for name, group in balancers.items()}
            routers = labels.below("http.routers").groups()
            self.tcp[service] = list(tcp_routes(labels.below("tcp"), options))
            if udp := labels.below("udp").unread:
                next(iter(udp.values())).refusal("has no equivalent in Fairway's routes; publish the port instead")
            if routers or self.tcp[service]:
                labels.discard_with_warning(_WITHOUT_EFFECT)
            for name, router in routers.items():
                with router.strictly():
                    yield from self._router(
                        service, name, router, options, balancer_keys(router, local_balancers, self._balancers)
                    )

    def warn_of_unused_labels(self) -> None:
        for middlewares in self._middlewares.values():
            for name in sorted(middlewares.keys() - self._used_middlewares):
                middlewares[name].at.warn("has no effect: no imported router uses this middleware")

    def _router(self, service: str, name: str, router: Labels, options: Source, backend_keys: Keys) -> Iterator[Rule]:
        source = router.need("rule")
        middlewares = router.take("middlewares")
        rank = (-(router.take("priority").parsed(Integer(-(1 << 63), 1 << 63), "0") or len(source.text())),)
        router.take("rulesyntax").text("")  # both syntax versions are supported
        router.discard_with_warning({"observability": "routes have metrics, and a log where access_log is set"})
        try:
            matches = matches_of(source.text())
        except ValueError as error:
            raise source.refusal(str(error)) from None
        for tls in schemes(router, options):
            for match in matches:
                chain = self._chain(middlewares, options, Context(match.route, tls is not None, self.secrets))
                keys = _merge_chain(middlewares, chain, backend_keys)
                yield from _with_sibling_paths(
                    Rule(source, service, name, match.host, match.route, keys, rank, tls), match
                )

    def _chain(self, names: Source, options: Source, context: Context) -> list[tuple[Source, Keys]]:
        chain: list[tuple[Source, Keys]] = []
        pending = deque(split_list(names))
        for _ in range(MIDDLEWARES_MAX + 1):
            if not pending:
                return chain
            name = without_provider(pending.popleft())
            self._used_middlewares.add(name)
            if override_name := next(
                (key for key in options.node.entries("middlewares") if without_provider(key) == name), None
            ):
                chain.append(_replacement(options["middlewares"][override_name]))
                continue
            for kind, labels in self._definition(name, names, context.secure).groups().items():
                with labels.strictly():
                    if kind == "chain":
                        pending.extendleft(reversed(split_list(labels.need("middlewares"))))
                    else:
                        chain.append((labels.at, keys_of(name, kind, labels, context)))
        raise names.refusal(f"leads to more than {MIDDLEWARES_MAX} middlewares, or to a chain that contains itself")

    def _definition(self, name: str, source: Source, secure: bool) -> Labels:
        definitions = [middlewares[name] for middlewares in self._middlewares.values() if name in middlewares]
        if (
            not definitions and not secure and _TO_HTTPS.match(name)
        ):  # safe to guess: a redirect lets no request through
            source.warn(f"names {name}, which no label of the app defines; it is taken as a redirect to HTTPS")
            return Labels(
                {"redirectscheme.scheme": Source(Node("https", source.node.place), source.path, source.findings)},
                source,
            )
        if not definitions:
            raise source.refusal(
                f"names {name}, which no label of the app defines; define it in from_labels.middlewares"
            )
        variants = {
            frozenset((key, value.text("")) for key, value in definition.unread.items()) for definition in definitions
        }
        if len(variants) > 1:
            raise source.refusal(f"names {name}, which several services define in different ways")
        return Labels(dict(definitions[0].unread), source)


def _plain_balancers(labels: Mapping[str, Labels]) -> dict[str, Keys]:
    """Returns the load balancers that are defined by a single service, with only a port."""
    labels_by_balancer: dict[str, list[tuple[str, str, Source]]] = {}
    for service, service_labels in labels.items():
        for key, label in service_labels.unread.items():
            if match := re.fullmatch(r"http\.services\.([^.]+)\.(.*)", key):
                labels_by_balancer.setdefault(match[1], []).append((service, match[2], label))
    return {
        name: {"backends": [{"service": service, "port": label.node}]}
        for name, ((service, key, label), *others) in labels_by_balancer.items()
        if key == "loadbalancer.server.port" and not others
    }


def _with_sibling_paths(rule: Rule, match: Match) -> Iterator[Rule]:
    """Yields the rule and, if it restricts access, a second rule for paths such as /admin.php beside /admin.

    Traefik's prefixes match such paths, and Fairway's do not.
    """
    path = rule.match.path
    rule = replace(rule, excluded=match.excluded, host_pattern=match.host_pattern)
    if match.host_pattern:
        rule.at.warn(f"takes all of {match.host} that has no router of its own, not only {match.host_pattern}")
    yield rule
    if path[-1:] in ("", "/"):
        return
    if not rule.keys.keys() & _RESTRICTING_KEYS:
        rule.at.warn(f"takes {path} and the paths below it, but no longer such as {path}x")
        return
    siblings = prefix_siblings(path)  # these paths must not fall through to a router without the restriction
    siblings.MergeFrom(rule.match)
    siblings.ClearField("path")
    yield replace(rule, match=siblings, keys={"respond": 404} if "rewrite" in rule.keys else rule.keys)


def _merge_chain(names: Source, chain: list[tuple[Source, Keys]], backend_keys: Keys) -> Keys:
    keys: Keys = {}
    for source, new_keys in [*chain, (names, backend_keys)]:
        if "auth" in new_keys:
            keys = _keep_auth_headers(keys, node_of(new_keys["auth"], source.node.place))
        _check_order(names, keys, new_keys)
        for key, value in new_keys.items():
            if value is not None:
                node = node_of(value, source.node.place)
                keys[key] = _merge_values(keys[key], node, key, names) if keys.get(key) else node
        if keys.keys() & {"redirect", "respond"}:
            return {key: value for key, value in keys.items() if key not in FORWARDING_KEYS}
    return keys


def _keep_auth_headers(keys: Keys, auth: Node) -> Keys:
    """Drops the route's removal of headers that the authentication service sets.

    The proxy already strips those from client requests, and the route would remove them after authentication has set
    them.
    """
    auth_headers = auth.at("external", "headers")
    changes = keys.get("request_headers")
    removed = changes.get("remove") if changes else None
    if not (changes and auth_headers and auth_headers.is_list and removed and removed.is_list):
        return keys
    patterns = {str(header.value).lower() for header in auth_headers.value} - {"authorization"}
    still_removed = [
        header
        for header in removed.value
        if not any(fnmatchcase(str(header.value).lower(), pattern) for pattern in patterns)
    ]
    return keys | {"request_headers": changes.with_entries({"remove": Node(still_removed, removed.place)})}


def _check_order(names: Source, earlier_keys: Keys, keys: Keys) -> None:
    """Checks the middleware order against the proxy's fixed order: redirects, authentication, request changes."""
    if "auth" in keys and not node_of(keys["auth"], names.node.place).get("basic"):
        changes = to_plain_values(earlier_keys["request_headers"]) if "request_headers" in earlier_keys else {}
        harmless = isinstance(changes, dict) and {"set": {}, "remove": []} | changes in (
            {"set": set_headers, "remove": []} for set_headers in ({}, {"x-forwarded-proto": "https"})
        )
        if "rewrite" in earlier_keys or not harmless:
            raise names.refusal("must list authentication before middlewares that change the request")
    if keys.get("redirects") and "rewrite" in earlier_keys:
        raise names.refusal("must list redirectregex before middlewares that change the path")
    if keys.get("redirects") and "auth" in earlier_keys:
        names.warn("has redirectregex after authentication; Fairway redirects first")


def _replacement(source: Source) -> tuple[Source, Keys]:
    if not source.node.is_mapping:
        raise source.refusal("must be a mapping with keys of a route")
    for key in source.node.value.keys() & {*MATCHING, "name", "tls", "allow_http"}:
        source[key].refusal("belongs to the router, not to a middleware")
    return source, source.node.value


def _merge_values(old: Node, new: Node, key: str, source: Source) -> Node:
    old_value = to_plain_values(old)
    new_value = to_plain_values(new)
    if key == "compress" and old_value == new_value:
        return old
    if key == "redirects" and old.is_list and new.is_list:
        return Node([*old.value, *new.value], old.place)
    if old.is_mapping and new.is_mapping:
        if (
            key == "rewrite"
            and (old_value.keys() == {"host"}) != (new_value.keys() == {"host"})
            and not old_value.keys() & new_value.keys()
        ):
            return old.with_entries(new.value)
        # Responses pass through middlewares in reverse.
        first, last = (old_value, new_value) if key == "request_headers" else (new_value, old_value)
        if key.endswith("_headers") and (changes := _combine_header_changes(first, last)):
            return node_of(changes, new.place)
    raise source.refusal(f"has several middlewares that set {key}; make one of them")


def _combine_header_changes(first: Keys, last: Keys) -> Keys | None:
    """Combines two successive sets of header changes into one. Returns None if that is not possible."""
    shapes = {"set": dict, "add": dict, "remove": list}
    if not all(type(headers) is shapes.get(verb) for verb, headers in (*first.items(), *last.items())):
        return None
    earlier_names = {str(name).lower() for headers in first.values() for name in headers}
    if any(name.lower() in earlier_names for name in last.get("add", ())):
        return None
    later_names = {str(name).lower() for headers in last.values() for name in headers}
    combined = {
        verb: {name: value for name, value in first.get(verb, {}).items() if name.lower() not in later_names}
        | last.get(verb, {})
        for verb in ("set", "add")
    }
    removed = [name for name in first.get("remove", ()) if str(name).lower() not in later_names]
    return {**combined, "remove": removed + last.get("remove", [])}
