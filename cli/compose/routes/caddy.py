"""Translates caddy-docker-proxy labels into rules. Pure.

A site is a Caddy site block. A `Source` is an input value with its location, and `Keys` are a route's settings. Labels
are consumed as they are read, and a `with ...strictly()` block reports those that it leaves unread as errors. A rule is
a routing rule in Caddy's terms, which arranging.py converts into a Fairway route.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping

from cli.compose.routes.arranging import Keys, Rule
from cli.compose.routes.source import NO_EQUIVALENT, Labels, Source
from cli.compose.tree import Node
from proto.http_pb2 import Route
from spec.http.routes import CLUSTER_ISSUER, LETS_ENCRYPT, precedence
from spec.http.service import ANY_HOST

_ADDRESS = re.compile(r"(?:(https?)://)?([a-z0-9*._-]*)(?::(80|443))?")
_UPSTREAM = re.compile(r"(?:(/\S*|\*) +)?(?:\{\{ *upstreams(?: +http)?(?: +(\d+))? *\}\}|(?:http://)?([\w-]+):(\d+))")
_LOCAL_SUFFIXES = (".localhost", ".local", ".internal", ".home.arpa")
_STATUSES = {None: 302, "temporary": 302, "permanent": 301}


class Caddy:
    """Translates the labels of a whole app, because Caddy merges sites that have the same address."""

    def __init__(self, labels: Mapping[str, Labels]) -> None:
        self._sites = {
            service: {
                name: site for name, site in service_labels.groups().items() if re.fullmatch(r"caddy(_\d+)?", name)
            }
            for service, service_labels in labels.items()
        }
        self._site_keys_by_host: dict[tuple[str, bool], Keys] = {}

    def rules(self, service: str, options: Source, http: Keys) -> Iterator[Rule]:
        for name, site in self._sites.pop(service).items():
            with site.strictly():
                addresses = _addresses(site, options)
                site_keys = _site_keys(site)
                for host, tls in addresses:
                    if self._site_keys_by_host.setdefault((host, bool(tls)), site_keys) != site_keys:
                        raise site.at.refusal(f"needs the same header and encode labels as the other sites of {host}")
                handlers = list(_handlers(site, http))
                if not handlers and not site.unread and not site.at.findings.refused:
                    raise site.at.refusal("needs reverse_proxy or redir")
                for source, directive_order, match, keys in handlers:
                    for host, tls in addresses:
                        rank = (directive_order, *precedence(match))
                        yield Rule(source, service, name, host, match, site_keys | keys, rank, tls, inherited=False)

    def warn_of_unused_labels(self) -> None:
        """Reports the sites of services that do not set `from_labels`."""
        for service, sites in self._sites.items():
            for site in sites.values():
                label = site.take("")
                site_hosts = {match[2] for word in _tokens(label) if (match := _ADDRESS.match(word))}
                # This site may hold the imported site's access restrictions.
                if site_hosts & {host for host, _ in self._site_keys_by_host}:
                    label.refusal(f"is part of an imported site; set x-fairway.http.from_labels of {service} too")
                else:
                    label.warn(f"has no effect: {service} lacks x-fairway.http.from_labels")


def _tokens(label: Source) -> list[str]:
    return label.text("").lower().replace(",", " ").split()


def _addresses(site: Labels, options: Source) -> list[tuple[str, Node | None]]:
    label = site.take("")
    internal = site.take("tls")
    if internal.text("internal") != "internal":
        raise internal.refusal("must be internal; from_labels.tls chooses another issuer or a secret")
    if not _tokens(label):
        raise label.refusal("needs the address of a site; global options have no equivalent")
    addresses: list[tuple[str, Node | None]] = []
    for address in _tokens(label):
        match = _ADDRESS.fullmatch(address)
        if not match or (match[1], match[3]) in (("http", "443"), ("https", "80")):
            raise label.refusal(f"has {address}, which is not a host name for HTTP on port 80 or HTTPS on port 443")
        issuer = CLUSTER_ISSUER if internal or f".{match[2]}".endswith(_LOCAL_SUFFIXES) else LETS_ENCRYPT
        tls = options["tls"].raw_node() or Node(issuer, label.node.place)
        addresses.append((match[2] or ANY_HOST, None if match[1] == "http" or match[3] == "80" else tls))
    return addresses


def _directives(labels: Labels, name: str) -> list[Labels]:
    """Takes the directives called `name`. Numeric prefixes and suffixes only order and distinguish them."""
    keys = dict.fromkeys(key.partition(".")[0] for key in labels.unread)
    return [labels.below(key) for key in keys if re.fullmatch(rf"(\d+_)?{name}(_\d+)?", key)]


def _site_keys(site: Labels) -> Keys:
    encode = site.take("encode")
    if set(_tokens(encode)) - {"gzip", "zstd"}:
        encode.refusal("must be gzip, zstd or both")
    return {"compress": bool(encode), "response_headers": _header_changes(site, "header")}


def _header_changes(labels: Labels, directive: str) -> Keys | None:
    changes: Keys = {}
    for block in _directives(labels, directive):
        for key, label in block.unread.items():
            line = f"{key} {label.text('')}".strip()
            if re.fullmatch(r"-\w[\w-]*", line):
                changes.setdefault("remove", []).append(line[1:])
            elif parts := re.fullmatch(r'(\+?)(\w[\w-]*) +(?:"([^"{\\]*)"|([^\s"`{]+))', line):
                values = changes.setdefault("add" if parts[1] else "set", {})
                if parts[2].lower() in values:
                    label.refusal(f"names {parts[2]} a second time")
                values[parts[2].lower()] = parts[4] or parts[3]
            else:
                label.refusal("must be NAME VALUE, +NAME VALUE or -NAME, without matchers and placeholders")
    return changes or None


def _handlers(site: Labels, http: Keys) -> Iterator[tuple[Source, int, Route, Keys]]:
    """Yields a site's handlers, each with its position in Caddy's directive order."""
    if label := site.take("redir"):
        yield label, 0, Route(), _redirect(label)
    for name in ("handle", "handle_path"):
        for block in _directives(site, name):
            with block.strictly():
                match = _match(block.take("").text(""), block.at)
                strip = {"rewrite": {"prefix": "/"}} if name == "handle_path" else {}
                proxies = list(_proxies(block, http))
                if not block.unread and [inner for _, inner, _ in proxies] != [Route()]:
                    raise block.at.refusal("needs one reverse_proxy, without a path of its own")
                yield from ((source, 1, match, keys | strip) for source, _, keys in proxies)
    yield from ((source, 2, match, keys) for source, match, keys in _proxies(site, http))


def _proxies(labels: Labels, http: Keys) -> Iterator[tuple[Source, Route, Keys]]:
    for block in _directives(labels, "reverse_proxy"):
        with block.strictly():
            label = block.take("")
            if not (parts := _UPSTREAM.fullmatch(label.text("").strip())):
                raise label.refusal("must be [PATH] {{upstreams PORT}} or [PATH] SERVICE:PORT")
            keys: Keys = {"request_headers": _header_changes(block, "header_up")}
            if parts[3]:
                keys["backends"] = [{"service": parts[3], "port": parts[4]}]
            else:
                keys["port"] = Node(parts[2] or 80, label.node.place)
                http.setdefault("port", keys["port"])
            yield label, _match(parts[1] or "", label), keys


def _match(path: str, source: Source) -> Route:
    if path in ("", "*", "/*"):
        return Route()
    if not re.fullmatch(r"/[^*\s]*\*?", path):
        raise source.refusal(f"uses the matcher {path}, which {NO_EQUIVALENT}")
    if not path.endswith("*"):
        return Route(exact_path=path)
    if not path.endswith("/*"):
        source.warn(f"takes {path[:-1]} and the paths below it, but no longer such as {path[:-1]}x")
    return Route(path=path[:-1])


def _redirect(label: Source) -> Keys:
    if not (parts := re.fullmatch(r"(https?)://([\w.-]+)(?::(\d+))?\{uri\}(?: +(\w+))?", label.text().strip())):
        raise label.refusal("must be SCHEME://HOST{uri} [STATUS]")
    status = _STATUSES.get(parts[4], parts[4])
    return {"redirect": {"scheme": parts[1], "host": parts[2], "port": parts[3], "status": status}}
