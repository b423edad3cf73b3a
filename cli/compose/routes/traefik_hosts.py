"""Translates Traefik's `HostRegexp` into host names and wildcards. Pure."""

from __future__ import annotations

import re

from spec.http.patterns import compiled
from spec.http.service import ANY_HOST

NAMES_MAX = 64
_VARIABLE = re.compile(r"\{[A-Za-z_]\w*(?::((?:[^{}]|\{[^{}]*\})+))?\}")  # Traefik 2 syntax
_GROUP = re.compile(r"\((?:\?:|\?P?<\w+>)?([^()]*)\)(\?|(?![*+{]))")
_NAME = r"[\w-]+(?:\\?\.[\w-]+)*"
_REVERSED_DOMAIN = re.compile(r"(?:[\w-]+\.\\?)+")  # a search from the left would try again at each dot


def hosts_of(given: str) -> list[tuple[str, str]]:
    """Returns (host name, pattern) pairs.

    The pattern is set if a wildcard matches more than the original expression, and narrows it. Raises ValueError.
    """
    pattern = given.removeprefix("(?i)")
    if _VARIABLE.search(pattern):
        parts = enumerate(_VARIABLE.split(pattern))
        pattern = "".join(f"({part or '[^.]+'})" if index % 2 else part.replace(".", r"\.") for index, part in parts)
        pattern = f"^{pattern}$"
    compiled(pattern)
    found = []
    for alternative in dict.fromkeys(_alternatives(pattern)):
        core = alternative.removeprefix("^").removesuffix("$")
        below = _REVERSED_DOMAIN.match(core[::-1])
        if re.fullmatch(_NAME, core):
            found.append((core.replace("\\", ""), ""))
        elif core in (".+", ".*"):
            found.append((ANY_HOST, ""))
        elif below and "|" not in core:
            labels = core[: -below.end()]
            domain = core[-below.end() :]
            found.append(("*" + domain.replace("\\", ""), "" if labels in (".+", ".*") else alternative))
        else:
            raise ValueError(f"uses HostRegexp({given}), which is neither a list of names nor all below a domain")
    return found


def _alternatives(pattern: str) -> list[str]:
    found: list[str] = []
    pending = [pattern]
    while pending:
        if len(found) + len(pending) > NAMES_MAX:
            raise ValueError(f"has a HostRegexp with more than {NAMES_MAX} alternatives")
        text = pending.pop(0)
        if group := _GROUP.search(text):
            choices = group[1].split("|") + ([""] if group[2] else [])
            pending += [text[: group.start()] + choice + text[group.end() :] for choice in choices]
        else:
            found += [text] if "(" in text else text.split("|")
    return found
