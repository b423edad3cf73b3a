"""Searches a block of records, parsing only likely matches. Does no I/O."""

from __future__ import annotations

import contextlib
import functools
import re
from collections.abc import Callable, Sequence

from proto.host_pb2 import LogLine, LogSearch
from proto.rules import log_pattern, log_search
from proto.rules.log_fields import Filter
from proto.rules.log_pattern import LogPattern
from runtime.logs import format as log_format

MISSES_MAX = 8  # false positives per block before switching to the regex that skips record headers
LITERAL_LENGTH_MIN = 3
SELECTIVE_LENGTH = 8
FINDERS_KEPT = 4  # the tasks of one search share theirs

_FRAME = rf"(?m:^)[^\n]{{{log_format.STAMP_LENGTH}}} (?:out|err|note) "
_COMMON = 'ZTvhmgdlcp/-.9876543nisra1o2,0t:e" '  # in log files; the commonest last
_NEVER = r"[^\x00-\x{10FFFF}]"
_PLAIN = re.compile(r"[^\\.+*?()|\[\]{}^$]|\\[^0-9A-Za-z]")
_REPEAT = re.compile(r"[*+?]|\{\d.*")


class Finder:
    """Finds the matches of one search. Is thread-safe."""

    def __init__(self, search: log_search.Search) -> None:
        self.search = search
        self._value = _required_value(search.filters)
        self._sieve: Prefilter | None = None
        if search.pattern is not None and not search.invert:
            self._sieve = Prefilter(search.pattern)
            self._value = ""
        elif self._value:
            self._sieve = Prefilter(LogPattern(self._value))
            self._sieve_with_escapes = Prefilter(LogPattern(rf"{self._value}|\\u|\x00"))

    def hits(self, records: bytes) -> list[tuple[bytes, LogLine]]:
        """Returns each matching record with its parsed line, in order. Split lines must be joined already."""
        found: list[tuple[bytes, LogLine]] = []

        def is_hit(record: bytes) -> bool:
            if (line := self._hit(record)) is not None:
                found.append((record, line))
            return line is not None

        if self._sieve is None:
            for record in records.split(b"\n"):
                is_hit(record)
        elif self._value and (b"\0" in records or (b"\\" in records and b"\\u" in records)):
            self._sieve_with_escapes.sift(records, is_hit)
        else:
            self._sieve.sift(records, is_hit)
        return found

    def _hit(self, record: bytes) -> LogLine | None:
        line = log_format.parse(record)
        if line is None:
            return None
        if self.search.pattern is not None:
            spans = self.search.pattern.spans(line.text)
            if (spans is None) != self.search.invert:
                return None
            line.matches.extend(spans or ())
        return line if self.search.has_fields(line.text) else None


class Prefilter:
    """Picks from a block all records that match a pattern, and few others."""

    def __init__(self, pattern: LogPattern) -> None:
        anywhere = _relaxed(pattern.tokens, "(?:)")
        later = _relaxed(pattern.tokens, _NEVER)
        literal = _required_literal(pattern.tokens)
        self._is_plain = bool(literal) and log_pattern.INVALID not in literal  # so invalid UTF-8 does not matter
        # Readers see a prefix before a note that the files lack. Adding it costs a pass over the block.
        self._names_notes = "fairway" in pattern.source.lower()
        self._quick = self._framed = log_pattern.compile_regex("", False)
        with contextlib.suppress(ValueError):  # too large: more records are picked
            self._quick = self._framed = log_pattern.compile_regex(literal or anywhere, pattern.ignore_case)
            self._framed = log_pattern.compile_regex(rf"{_FRAME}(?:(?:{anywhere})|.+(?:{later}))", pattern.ignore_case)

    def sift(self, records: bytes, is_hit: Callable[[bytes], bool]) -> None:
        shown = log_pattern.without_escapes(records)
        if self._is_plain and not self._names_notes and self._quick.search(shown) is None:
            return
        shown = log_pattern.visible(records)
        if self._names_notes:
            shown = shown.replace(b"Z note ", b"Z err " + log_format.NOTE_PREFIX)
        originals = None if shown is records else records.split(b"\n")
        offset = index = misses = 0
        while match := (self._framed if misses > MISSES_MAX else self._quick).search(shown, offset):
            start = shown.rfind(b"\n", 0, match.start()) + 1
            end = shown.find(b"\n", match.start())
            if end < 0:
                return
            if originals is None:
                misses += not is_hit(records[start:end])
            else:
                index += shown.count(b"\n", offset, start) + 1
                misses += not is_hit(originals[index - 1])
            offset = end + 1


def finder_of(search: LogSearch, *, follow: bool) -> Finder:
    """Returns a cached Finder. Raises ValueError if the search is invalid."""
    return _finder_of(search.SerializeToString(), follow)


@functools.lru_cache(maxsize=FINDERS_KEPT)
def _finder_of(search: bytes, follow: bool) -> Finder:
    return Finder(log_search.compile_search(LogSearch.FromString(search), follow=follow))


def _relaxed(tokens: Sequence[str], beginning: str) -> str:
    """Adapts the pattern to multi-line text, with `beginning` in place of ^."""
    anchors = {"^": beginning, r"\A": beginning, "$": "(?m:$)", r"\z": "(?m:$)"}
    closed = (part.removesuffix(r"\E") + r"\E" if part.startswith(r"\Q") else part for part in tokens)
    return "".join(anchors.get(part, part) for part in closed)


def _required_literal(tokens: Sequence[str]) -> str:
    """Returns a pattern for a literal that every match contains, or "". RE2 finds it several times faster."""
    runs: list[list[str]] = [[]]
    depth = 0
    for index, part in enumerate(tokens):
        sets_flags = part == "(" and tokens[index + 1] == "?" and tokens[index + 2] != ":"
        if sets_flags or part.startswith(r"\Q") or (part == "|" and not depth):
            return ""
        depth += part.startswith("(") - (part == ")")
        if not depth and _PLAIN.fullmatch(part):
            runs[-1].append(part)
            continue
        if runs[-1] and _REPEAT.fullmatch(part):
            runs[-1].pop()
        runs.append([])
    longest = max(runs, key=len)
    if len(longest) < LITERAL_LENGTH_MIN:
        return ""
    # RE2 skips from one occurrence of the first byte to the next, so the text should begin with a rare one.
    starts = range(max(len(longest) - SELECTIVE_LENGTH, 0) + 1)
    return "".join(longest[min(starts, key=lambda start: _COMMON.find(longest[start][-1])) :])


def _required_value(filters: Sequence[Filter]) -> str:
    """Returns text that a line must contain to pass the filters, or "".

    The value must have only one JSON spelling, apart from \\u escapes and UTF-16. That excludes floats, which are
    compared as Python prints them.
    """
    values = [
        condition.value
        for condition in filters
        if condition.wanted and re.fullmatch(r"[\w -]{1,200}", condition.value, re.ASCII)
    ]
    values = [value for value in values if not re.fullmatch(r"0|-?Infinity|-?\de-\d+", value)]
    return max(values, key=len, default="")
