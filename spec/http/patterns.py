"""Validates the regular expressions (RE2) of routes, and their replacements in redirects and rewrites.

A pattern's cost is the number of instructions in its compiled RE2 program, which is charged to a budget per app.

A `Field` maps a YAML key to a protobuf field and a value type (spec/table.py). `Parts` reads a list of mappings. `at`
is the key being checked, and collects its errors.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Any

from proto.http_pb2 import Route, UrlPattern
from proto.rules.regular_expressions import compile_re2
from spec.http.fields import CheckedTable
from spec.kinds import Flag, Text
from spec.problems import KeyPath
from spec.table import Field, Parts

PATTERN_CHARACTERS_MAX = 512
MATCH_INSTRUCTIONS_MAX = 32_768  # for a pattern without a replacement
REPLACE_INSTRUCTIONS_MAX = 1_000  # lower, since a match with capture groups can cost this many steps per input byte
APP_INSTRUCTIONS_MAX = 500_000  # for all patterns of an app, since the leader compiles them on its event loop
_COUNTED_INSTRUCTIONS_MIN = 100  # the minimum charge per pattern, since smaller ones compile no faster
# The charge for a pattern that fails to compile. It is high because RE2 aborts a huge one only at its memory limit.
_FAILURE_INSTRUCTIONS = 200_000
REDIRECTS_MAX = 16
GROUP_NUMBER_MAX = 9
_NOT_IN_RE2 = re.compile(r"(?<!\\)(?:\(\?<?[=!]|\(\?P=|\\[1-9])")
_REFERENCE = re.compile(r"\$(\$|\w+|\{\w+\})")
_ABSOLUTE = re.compile(r"(?i)(?:https?\0?:|\0:)?//")  # NUL stands for a group
_DOMAIN = r"[\w-]+(?:\.[\w-]+)+"


def compiled(pattern: str) -> Any:
    """Compiles a pattern with RE2. Raises ValueError with a message for the user."""
    try:
        return compile_re2(pattern)
    except ValueError as error:
        if _NOT_IN_RE2.search(pattern):
            raise ValueError("uses lookaround or a backreference, which RE2 does not have") from None
        raise ValueError(f"is not a regular expression: {error}") from None


class _Pattern(Text):
    """Validates a pattern. Once an app's patterns exceed APP_INSTRUCTIONS_MAX, it compiles no more of them."""

    def __init__(self, instructions_max: int) -> None:
        super().__init__(characters_max=PATTERN_CHARACTERS_MAX)
        self._instructions_max = instructions_max

    def check(self, value: Any, at: KeyPath) -> None:
        super().check(value, at)
        if not _may_compile(value, at):
            return
        try:
            size = compiled(value).programsize
        except ValueError as error:
            at.findings.pattern_instructions += _FAILURE_INSTRUCTIONS
            at.refuse(str(error))
            return
        at.findings.pattern_instructions += max(size, _COUNTED_INSTRUCTIONS_MIN)
        if size > (limit := self._instructions_max):
            at.refuse(f"takes {size} instructions in RE2; the limit is {limit}. Use smaller counts in {{}}")
        elif at.findings.pattern_instructions > APP_INSTRUCTIONS_MAX:
            at.refuse(f"the app's patterns take more than {APP_INSTRUCTIONS_MAX} instructions in RE2; use fewer")


def _may_compile(pattern: str, at: KeyPath) -> bool:
    return len(pattern) <= PATTERN_CHARACTERS_MAX and at.findings.pattern_instructions <= APP_INSTRUCTIONS_MAX


def pieces(pattern: str, replacement: str) -> list[str | int]:
    """Splits a replacement into literal text and group numbers. Raises ValueError."""
    regex = compiled(pattern)
    result: list[str | int] = []
    for index, part in enumerate(_REFERENCE.split(replacement)):
        if index % 2 == 0 or part == "$":
            result.append(part)
            continue
        name = part.strip("{}")
        number = int(name) if name.isdecimal() else regex.groupindex.get(name)
        if number is None or number > regex.groups:
            hint = f"; write ${{{name[0]}}}{name[1:]}" if number is None and name[0].isdigit() else ""
            raise ValueError(f"names the group {name}, which the pattern does not have{hint}")
        if number > GROUP_NUMBER_MAX:
            raise ValueError(f"names group {number}; the limit is {GROUP_NUMBER_MAX}. Write other groups as (?:...)")
        result.append(number)
    return result


def sees_path_only(pattern: str) -> bool:
    """Returns whether a redirect's pattern is matched against the path and query rather than the whole URL."""
    return bool(re.match(r"(?:\(\?[a-zA-Z]+\))?\^(?:\((?:\?:|\?P?<\w+>)?)*\\?/", pattern))


@dataclass(frozen=True)
class Destinations:
    """Describes the host names that a redirect may lead to, besides the request's. The proxy checks each response."""

    absolute: bool  # the replacement begins with a scheme or //
    name: str  # an exact host name
    domain: str  # a domain, including its subdomains
    before: str  # also allowed: `before`, then labels of the request's host name, then `after`
    after: str
    group: int | None  # the first capture group used in the host name


def destinations(rule: UrlPattern) -> Destinations:
    """Returns the host names that the rule's replacement can produce."""
    parts = pieces(rule.pattern, rule.replacement)
    text = "".join(part.lower() if isinstance(part, str) else "\0" for part in parts)
    start = _ABSOLUTE.match(text)
    rest = text[start.end() :] if start else text
    literal_start, *later_literals = re.split(r"[/?#]|:[\d\0]*(?:[/?#]|$)", rest)[0].split("\0")
    scheme_groups = start[0].count("\0") if start else 0
    group = [part for part in parts if isinstance(part, int)][scheme_groups] if later_literals else None
    literal_end = next((part for part in reversed(later_literals) if part), "")
    if not literal_end and (
        literal_start[-1:].isalnum() or literal_start.endswith("]")
    ):  # only a port or a path may follow
        return Destinations(bool(start), literal_start, "", "/", "/", group)
    domain = re.fullmatch(rf"(?:-[\w-]*\.|\.)?({_DOMAIN})", literal_end)
    return Destinations(bool(start), "", domain[1] if domain else "", literal_start, literal_end, group)


def _is_in_path(pattern: str, group: int) -> bool:
    """Returns whether the capture group starts after the slash that ends the host name."""
    slashes = 2 if sees_path_only(pattern) else 0
    for piece in re.findall(r"\\.|\[\^?\]?(?:\\.|[^\]])*\]|\(\?(?!P?<)|.", pattern):
        slashes += piece in ("/", r"\/")
        group -= piece == "("
        if not group:
            return slashes > 2 or sees_path_only(pattern)
    return False


def redirect_of(route: Route, url: str) -> UrlPattern | None:
    """Returns the first of the route's `redirects` that changes the URL, or None."""
    for rule in route.redirects:
        subject = "/" + url.split("/", 3)[3] if sees_path_only(rule.pattern) else url
        parts = pieces(rule.pattern, rule.replacement)
        template = "".join(part if isinstance(part, str) else rf"\g<{part}>" for part in parts)
        if compiled(rule.pattern).sub(template, subject) not in (subject, url):
            return rule
    return None


def check_replacement(change: Any, at: KeyPath) -> bool:
    """Validates the replacement of a redirect or rewrite. Returns whether it and its pattern are usable."""
    if change.replacement and not change.pattern:
        at["replacement"].refuse("needs pattern")
    if not _may_compile(change.pattern, at):
        return False
    try:
        compiled(change.pattern)
    except ValueError:
        return False  # the check of `pattern` reports this
    try:
        return bool(change.pattern and pieces(change.pattern, change.replacement))
    except ValueError as error:
        at["replacement"].refuse(str(error))
        return False


def _check_redirect(rule: UrlPattern, at: KeyPath) -> None:
    if not check_replacement(rule, at):
        return
    targets = destinations(rule)
    if (
        targets.absolute
        and targets.group
        and not targets.name
        and not targets.domain
        and _is_in_path(rule.pattern, targets.group)
    ):
        at["replacement"].refuse(
            "takes its host name from the path, so a link to your site could lead anywhere; "
            "end the name with a domain, like https://${1}.example.com/"
        )


def _replacement_problem(text: str) -> str:
    if "\\" in text:
        return "contains a backslash; write a group as $1, which is $$1 in a Compose file"
    return (
        "" if re.fullmatch("[!-~]*", text) else "contains a space or a character that is not ASCII; percent-encode it"
    )


PATH_PATTERN = _Pattern(MATCH_INSTRUCTIONS_MAX)
PATTERN = _Pattern(REPLACE_INSTRUCTIONS_MAX)
REPLACEMENT = Text(rule=_replacement_problem, characters_max=1024)
REDIRECTS = Field(
    "redirects",
    "redirects",
    Parts(
        CheckedTable(
            Field("pattern", "pattern", PATTERN, "Searched in the URL; with `^/`, in path and query"),
            Field("replacement", "replacement", REPLACEMENT, "Replaces each match; `$1` or `${name}` is a group"),
            Field("permanent", "permanent", Flag(), "301 or 308 instead of 302 or 307"),
            needs=("pattern",),
            rule=_check_redirect,
        ),
        count_max=REDIRECTS_MAX,
    ),
    "[Redirect by regular expressions](route-patterns.md); other requests go on",
)
