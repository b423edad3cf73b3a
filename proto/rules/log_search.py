"""Validates and compiles a log search. The command line and the daemons all use it. Pure."""

from __future__ import annotations

from dataclasses import dataclass

from proto.host_pb2 import LogSearch
from proto.rules import log_fields
from proto.rules.log_pattern import PATTERN_BYTES_MAX, LogPattern

CONTEXT_LINES_MAX = 1_000
FILTERS_MAX = 100


@dataclass(frozen=True)
class Search:
    pattern: LogPattern | None
    filters: tuple[log_fields.Filter, ...] = ()
    context_lines: int = 0
    newest_first: bool = False
    invert: bool = False

    def has_fields(self, text: bytes) -> bool:
        """Returns whether a line passes the field filters."""
        return not self.filters or log_fields.matches(log_fields.object_of(text), self.filters)


def has_search_options(search: LogSearch) -> bool:
    """Returns whether any search option is set."""
    return search != LogSearch()


def compile_search(search: LogSearch, *, follow: bool) -> Search:
    """Validates and compiles a search. Raises ValueError, with a message for the user."""
    if not search.pattern and (search.context_lines or search.newest_first or search.invert):
        raise ValueError("context_lines, newest_first and invert need a pattern")
    if search.newest_first and follow:
        raise ValueError("a log cannot be followed newest first")
    if search.context_lines > CONTEXT_LINES_MAX:
        raise ValueError(f"at most {CONTEXT_LINES_MAX} lines of context can be shown")
    if len(search.where) > FILTERS_MAX or any(len(text) > PATTERN_BYTES_MAX for text in search.where):
        raise ValueError(f"at most {FILTERS_MAX} conditions of {PATTERN_BYTES_MAX} characters can be applied")
    pattern = None
    if search.pattern:
        pattern = LogPattern(search.pattern, ignore_case=search.ignore_case, fixed_string=search.fixed_string)
    filters = tuple(map(log_fields.parse_filter, search.where))
    return Search(pattern, filters, search.context_lines, search.newest_first, search.invert)
