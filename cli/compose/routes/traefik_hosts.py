"""The `HostRegexp` of a Traefik rule as host names and wildcards. Pure."""

from __future__ import annotations

import re

from spec.http.patterns import compiled
from spec.http.service import ANY_HOST

NAMES_MAX = 64
_VARIABLE = re.compile(r"\{[A-Za-z_]\w*(?::((?:[^{}]|\{[^{}]*\})+))?\}")  # of version 2
_GROUP = re.compile(r"\((?:\?:|\?P?<\w+>)?([^()]*)\)(\?|(?![*+{]))")
_NAME = r"[\w-]+(?:\\?\.[\w-]+)*"
_REVERSED_DOMAIN = re.compile(r"(?:[\w-]+\.\\?)+")  # a search from the left would try again at each dot


def hosts_of(given: str) -> list[tuple[str, str]]:
    """Each name with the expression that narrows it, where it covers more than Traefik's did. Raises ValueError."""
    pattern = given.removeprefix("(?i)")
    if _VARIABLE.search(pattern):
        parts = enumerate(_VARIABLE.split(pattern))
        pattern = "".join(f"({each or '[^.]+'})" if index % 2 else each.replace(".", r"\.") for index, each in parts)
        pattern = f"^{pattern}$"
    compiled(pattern)
    found = []
    for each in dict.fromkeys(_alternatives(pattern)):
        core = each.removeprefix("^").removesuffix("$")
        below = _REVERSED_DOMAIN.match(core[::-1])
        if re.fullmatch(_NAME, core):
            found.append((core.replace("\\", ""), ""))
        elif core in (".+", ".*"):
            found.append((ANY_HOST, ""))
        elif below and "|" not in core:
            labels, domain = core[: -below.end()], core[-below.end() :]
            found.append(("*" + domain.replace("\\", ""), "" if labels in (".+", ".*") else each))
        else:
            raise ValueError(f"uses HostRegexp({given}), which is neither a list of names nor all below a domain")
    return found


def _alternatives(pattern: str) -> list[str]:
    found: list[str] = []
    left = [pattern]
    while left:
        if len(found) + len(left) > NAMES_MAX:
            raise ValueError(f"has a HostRegexp with more than {NAMES_MAX} alternatives")
        text = left.pop(0)
        if group := _GROUP.search(text):
            choices = group[1].split("|") + ([""] if group[2] else [])
            left += [text[: group.start()] + each + text[group.end() :] for each in choices]
        else:
            found += [text] if "(" in text else text.split("|")
    return found
