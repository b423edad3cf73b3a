"""Parses the WWW-Authenticate header of a registry's 401 response (RFC 9110, 11.6.1)."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass, field

_NAME = r"[A-Za-z0-9!#$%&'*+.^_`|~-]+"  # a "token" in the RFC
_SCHEME_OR_PARAMETER = re.compile(rf'({_NAME})(?:\s*=\s*(?:"((?:[^"\\]|\\.)*)"|([^\s,"]+)))?')
HEADER_LENGTH_MAX = 8192


@dataclass(frozen=True)
class Challenge:
    """Holds one challenge, with its scheme and parameter names in lower case."""

    scheme: str
    parameters: dict[str, str] = field(default_factory=dict)


def parse_challenges(headers: Iterable[str]) -> list[Challenge]:
    """Returns the challenges in order, skipping malformed parts."""
    challenges: list[Challenge] = []
    for header in headers:
        for match in _SCHEME_OR_PARAMETER.finditer(header[:HEADER_LENGTH_MAX]):
            name, quoted, unquoted = match.groups()
            if quoted is None and unquoted is None:
                challenges.append(Challenge(name.lower()))
            elif challenges:
                challenges[-1].parameters[name.lower()] = unquoted or re.sub(r"\\(.)", r"\1", quoted)
    return challenges


def find(challenges: Iterable[Challenge], scheme: str) -> Challenge | None:
    return next((challenge for challenge in challenges if challenge.scheme == scheme), None)
