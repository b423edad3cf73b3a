"""Parses a Traefik 2 or 3 router `rule` into alternatives, each with a host name and a match. Pure."""

from __future__ import annotations

import re
from collections import deque
from typing import NamedTuple

from cli.compose.routes.source import NO_EQUIVALENT
from cli.compose.routes.traefik_hosts import hosts_of
from proto.http_pb2 import Route
from spec.http.service import ANY_HOST

CHARACTERS_MAX = 8192
ALTERNATIVES_MAX = 256
DEPTH_MAX = 16
_TOKEN = re.compile(r'`[^`]*`|"[^"\\]*"|\w+|&&|\|\||\S')
_SIMPLE_MATCHERS = {
    "host": "host",
    "method": "method",
    "path": "exact_path",
    "pathprefix": "path",
    "pathregexp": "path_pattern",
}
_Alternatives = list[list[tuple[str, str, str]]]  # each alternative is a list of (key, name, value) conditions


class Match(NamedTuple):
    host: str
    route: Route
    excluded: tuple[Route, ...]  # paths that the rule negates with !
    host_pattern: str  # a regular expression that narrows a wildcard `host`


def matches_of(rule: str) -> list[Match]:
    """Returns one match for each alternative of the rule. Raises ValueError."""
    if len(rule) > CHARACTERS_MAX:
        raise ValueError(f"has more than {CHARACTERS_MAX} characters")
    tokens = deque([*_TOKEN.findall(rule), "the end"])
    alternatives = _expression(tokens, 0)
    _expect(tokens, "the end")
    return [_match(conditions) for conditions in alternatives]


def _skip(tokens: deque[str], token: str) -> bool:
    return tokens[0] == token and bool(tokens.popleft())


def _expect(tokens: deque[str], token: str) -> None:
    if not _skip(tokens, token):
        raise ValueError(f"is not a rule: expected {token}, found {tokens[0]}")


def _expression(tokens: deque[str], depth: int) -> _Alternatives:
    alternatives: _Alternatives = []
    product: _Alternatives = [[]]
    while True:
        term = _term(tokens, depth)
        if len(alternatives) + len(product) * len(term) > ALTERNATIVES_MAX:
            raise ValueError(f"has more than {ALTERNATIVES_MAX} alternatives")
        product = [left + right for left in product for right in term]
        if not _skip(tokens, "&&"):
            alternatives = alternatives + product
            product = [[]]
            if not _skip(tokens, "||"):
                return alternatives


def _term(tokens: deque[str], depth: int) -> _Alternatives:
    if depth > DEPTH_MAX:
        raise ValueError(f"has more than {DEPTH_MAX} levels of brackets")
    if _skip(tokens, "!"):
        return _negated(_term(tokens, depth + 1))
    name = tokens.popleft() if tokens[0].isalpha() else ""
    _expect(tokens, "(")
    alternatives = _matcher(name, _arguments(tokens)) if name else _expression(tokens, depth + 1)
    _expect(tokens, ")")
    return alternatives


def _negated(term: _Alternatives) -> _Alternatives:
    if not all(len(conditions) == 1 and conditions[0][0] in ("path", "exact_path") for conditions in term):
        raise ValueError(f"uses ! before more than Path and PathPrefix, which {NO_EQUIVALENT}")
    return [[("not", key, value) for ((key, _, value),) in term]]


def _arguments(tokens: deque[str]) -> list[str]:
    values: list[str] = []
    while not values or _skip(tokens, ","):
        if tokens[0][0] not in '`"' or len(tokens[0]) < 3:
            raise ValueError(f"is not a rule: expected a value in backticks, found {tokens[0]}")
        values.append(tokens.popleft()[1:-1])
    return values


def _matcher(name: str, values: list[str]) -> _Alternatives:
    kind = name.lower()
    if kind in _SIMPLE_MATCHERS:
        return [[(_SIMPLE_MATCHERS[kind], "", value)] for value in values]
    if kind == "hostregexp":
        return [[("host", pattern, host)] for value in values for host, pattern in hosts_of(value)]
    if kind in ("header", "headers") and len(values) == 2:
        return [[("headers", values[0].lower(), values[1])]]
    if kind == "query" and all("=" in value and "{" not in value for value in values):
        return [[("query", *value.partition("=")[::2]) for value in values]]
    if kind == "query" and len(values) == 2 and "=" not in values[0]:
        return [[("query", values[0], values[1])]]
    raise ValueError(f"uses {name}({', '.join(values)}), which {NO_EQUIVALENT}")


def _match(conditions: list[tuple[str, str, str]]) -> Match:
    host = ANY_HOST
    host_pattern = ""
    match = Route()
    excluded = tuple(
        Route(path=value) if name == "path" else Route(exact_path=value)
        for key, name, value in conditions
        if key == "not"
    )
    conditions = [condition for condition in conditions if condition[0] != "not"]
    request_parts = {("path" if "path" in key else key, "" if key == "host" else name) for key, name, _ in conditions}
    if len(request_parts) < len(conditions):
        raise ValueError("has two conditions on the same part of a request, joined by &&")
    for key, name, value in conditions:
        if key == "host":
            host = value.lower().removesuffix(".")
            host_pattern = name
        elif key == "method":
            match.methods.append(value.upper())
        elif key in ("headers", "query"):
            getattr(match, key)[name] = value
        else:
            setattr(match, key, _whole_path(value) if key == "path_pattern" else value)
    return Match(host, match, excluded, host_pattern)


def _whole_path(pattern: str) -> str:
    """Converts a Traefik pattern, which may match anywhere in the path, to one that matches the whole path."""
    if pattern.startswith("(?i)"):
        return f".*(?i:{pattern[4:]}).*"
    return f"{pattern}.*" if pattern.startswith("^") and "|" not in pattern else f".*(?:{pattern}).*"
