"""Searches a block of records, parsing only likely matches. Does no I/O.

A *record* is one line of a log file: a timestamp, a tag ("out", "err", or "note" for Fairway's own messages) and text.
A *hit* is a record that matches.
"""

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
LITERAL_LENGTH_MIN = 3  # a shorter literal is not used to prefilter
SELECTIVE_LENGTH = 8  # a literal may be shortened to this length, so that it starts with a rare character
FINDERS_KEPT = 4  # cache size; all tasks in one search share a Finder

_RECORD_HEADER = rf"(?m:^)[^\n]{{{log_format.STAMP_LENGTH}}} (?:out|err|note) "
_COMMON_CHARACTERS = 'ZTvhmgdlcp/-.9876543nisra1o2,0t:e" '  # frequent characters in logs, the most frequent last
_NEVER_MATCHES = r"[^\x00-\x{10FFFF}]"
_LITERAL_CHARACTER = re.compile(r"[^\\.+*?()|\[\]{}^$]|\\[^0-9A-Za-z]")
_REPEAT = re.compile(r"[*+?]|\{\d.*")


class Finder:
    """Finds the matches of one search. Is thread-safe."""

    def __init__(self, search: log_search.Search) -> None:
        self.search = search
        self._required_text = _required_value(search.filters)
        self._prefilter: Prefilter | None = None
        if search.pattern is not None and not search.invert:
            self._prefilter = Prefilter(search.pattern)
            self._required_text = ""
        elif self._required_text:
            self._prefilter = Prefilter(LogPattern(self._required_text))
            self._prefilter_with_escapes = Prefilter(LogPattern(rf"{self._required_text}|\\u|\x00"))

    def hits(self, records: bytes) -> list[tuple[bytes, LogLine]]:
        """Returns each matching record with its parsed line, in order. Split lines must be joined already."""
        matches: list[tuple[bytes, LogLine]] = []

        def is_hit(record: bytes) -> bool:
            if (line := self._hit(record)) is not None:
                matches.append((record, line))
            return line is not None

        if self._prefilter is None:
            for record in records.split(b"\n"):
                is_hit(record)
        elif self._required_text and (b"\0" in records or (b"\\" in records and b"\\u" in records)):
            self._prefilter_with_escapes.sift(records, is_hit)
        else:
            self._prefilter.sift(records, is_hit)
        return matches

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
        at_line_start = _multiline_pattern(pattern.tokens, "(?:)")
        mid_line = _multiline_pattern(pattern.tokens, _NEVER_MATCHES)
        literal = _required_literal(pattern.tokens)
        self._has_valid_literal = bool(literal) and log_pattern.INVALID not in literal  # invalid UTF-8 is irrelevant
        # A "note" record is shown with the prefix "fairway: ", which is not in the files. Adding the prefix costs a
        # pass over the block, so it is added only if the pattern could match it.
        self._may_match_note_prefix = "fairway" in pattern.source.lower()
        self._quick_re = self._header_skipping_re = log_pattern.compile_regex("", False)
        with contextlib.suppress(ValueError):  # if a regex is too large, the earlier and less selective one stays
            self._quick_re = self._header_skipping_re = log_pattern.compile_regex(
                literal or at_line_start, pattern.ignore_case
            )
            self._header_skipping_re = log_pattern.compile_regex(
                rf"{_RECORD_HEADER}(?:(?:{at_line_start})|.+(?:{mid_line}))", pattern.ignore_case
            )

    def sift(self, records: bytes, is_hit: Callable[[bytes], bool]) -> None:
        """Calls `is_hit` for each record that may match. It must return whether the record really does."""
        text = log_pattern.without_escapes(records)
        if self._has_valid_literal and not self._may_match_note_prefix and self._quick_re.search(text) is None:
            return
        text = log_pattern.visible(records)
        if self._may_match_note_prefix:
            text = text.replace(b"Z note ", b"Z err " + log_format.NOTE_PREFIX)
        originals = None if text is records else records.split(b"\n")
        offset = index = misses = 0
        while match := (self._header_skipping_re if misses > MISSES_MAX else self._quick_re).search(text, offset):
            start = text.rfind(b"\n", 0, match.start()) + 1
            end = text.find(b"\n", match.start())
            if end < 0:
                return
            if originals is None:
                misses += not is_hit(records[start:end])
            else:
                index += text.count(b"\n", offset, start) + 1
                misses += not is_hit(originals[index - 1])
            offset = end + 1


def finder_of(search: LogSearch, *, follow: bool) -> Finder:
    """Returns a cached Finder. Raises ValueError if the search is invalid."""
    return _finder_of(search.SerializeToString(), follow)


@functools.lru_cache(maxsize=FINDERS_KEPT)
def _finder_of(search: bytes, follow: bool) -> Finder:
    return Finder(log_search.compile_search(LogSearch.FromString(search), follow=follow))


def _multiline_pattern(tokens: Sequence[str], beginning: str) -> str:
    """Adapts the pattern to multi-line text, with `beginning` in place of ^."""
    anchors = {"^": beginning, r"\A": beginning, "$": "(?m:$)", r"\z": "(?m:$)"}
    closed_tokens = (token.removesuffix(r"\E") + r"\E" if token.startswith(r"\Q") else token for token in tokens)
    return "".join(anchors.get(token, token) for token in closed_tokens)


def _required_literal(tokens: Sequence[str]) -> str:
    """Returns a pattern for a literal that every match contains, or "". RE2 finds it several times faster."""
    runs: list[list[str]] = [[]]
    depth = 0
    for index, element in enumerate(tokens):
        sets_flags = element == "(" and tokens[index + 1] == "?" and tokens[index + 2] != ":"
        if sets_flags or element.startswith(r"\Q") or (element == "|" and not depth):
            return ""
        depth += element.startswith("(") - (element == ")")
        if not depth and _LITERAL_CHARACTER.fullmatch(element):
            runs[-1].append(element)
            continue
        if runs[-1] and _REPEAT.fullmatch(element):
            runs[-1].pop()
        runs.append([])
    longest = max(runs, key=len)
    if len(longest) < LITERAL_LENGTH_MIN:
        return ""
    # RE2 skips from one occurrence of the first byte to the next, so the text should begin with a rare one.
    starts = range(max(len(longest) - SELECTIVE_LENGTH, 0) + 1)
    return "".join(longest[min(starts, key=lambda start: _COMMON_CHARACTERS.find(longest[start][-1])) :])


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
