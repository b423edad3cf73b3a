"""Translates Traefik's `HostRegexp` into host names and wildcards. Pure."""

from __future__ import annotations

import re

from spec.http.patterns import compiled
from spec.http.service import ANY_HOST

NAMES_MAX = 64
_VARIABLE = re.compile(r"\{[A-Za-z_]\w*(?::((?:[^{}]|\{[^{}]*\})+))?\}")  # Traefik 2 syntax
_GROUP = re.compile(r"\((?:\?:|\?P?<\w+>)?([^()]*)\)(\?|(?![*+{]))")
_NAME = r"[\w-]+(?:\\?\.[\w-]+)*"
# Matches the domain suffix of a reversed pattern. Searching from the left would start over at each dot.
_REVERSED_DOMAIN = re.compile(r"(?:[\w-]+\.\\?)+")


def hosts_of(expression: str) -> list[tuple[str, str]]:
    """Returns (host name, pattern) pairs.

    The pattern is set if a wildcard matches more than the original expression, and narrows it. Raises ValueError.
    """
    pattern = expression.removeprefix("(?i)")
    if _VARIABLE.search(pattern):
        parts = enumerate(_VARIABLE.split(pattern))
        pattern = "".join(f"({part or '[^.]+'})" if index % 2 else part.replace(".", r"\.") for index, part in parts)
        pattern = f"^{pattern}$"
    compiled(pattern)
    hosts = []
    for alternative in dict.fromkeys(_alternatives(pattern)):
        core = alternative.removeprefix("^").removesuffix("$")
        domain_match = _REVERSED_DOMAIN.match(core[::-1])
        if re.fullmatch(_NAME, core):
            hosts.append((core.replace("\\", ""), ""))
        elif core in (".+", ".*"):
            hosts.append((ANY_HOST, ""))
        elif domain_match and "|" not in core:
            labels = core[: -domain_match.end()]
            domain = core[-domain_match.end() :]
            hosts.append(("*" + domain.replace("\\", ""), "" if labels in (".+", ".*") else alternative))
        else:
            raise ValueError(f"uses HostRegexp({expression}), which is neither a list of names nor all below a domain")
    return hosts


def _alternatives(pattern: str) -> list[str]:
    alternatives: list[str] = []
    pending = [pattern]
    while pending:
        if len(alternatives) + len(pending) > NAMES_MAX:
            raise ValueError(f"has a HostRegexp with more than {NAMES_MAX} alternatives")
        text = pending.pop(0)
        if group := _GROUP.search(text):
            choices = group[1].split("|") + ([""] if group[2] else [])
            pending += [text[: group.start()] + choice + text[group.end() :] for choice in choices]
        else:
            alternatives += [text] if "(" in text else text.split("|")
    return alternatives
