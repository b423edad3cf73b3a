"""Validates list queries and builds pagination keys. Pure."""

from __future__ import annotations

import re

from daemon.node.errors import Refused
from proto.summaries_pb2 import SummaryQuery as Query

ROWS_DEFAULT = 100
ROWS_MAX = 1_000
TEXT_CHARACTERS_MAX = 1_024
WORDS_MAX = 16
_DIGITS = re.compile(r"[0-9]+")
_COMMON_FIELDS = {"kind", "limit", "after", "search", "problems"}
_FILTERS = {
    Query.KIND_NODE: {"id", "node"},
    Query.KIND_APP: {"id", "app"},
    Query.KIND_SERVICE: {"id", "app", "service", "rolling"},
    Query.KIND_TASK: {"id", "app", "service", "node", "ended"},
    Query.KIND_VOLUME: {"id", "app", "node"},
    Query.KIND_ROUTE: {"app", "service"},
    Query.KIND_EVENT: {"id", "app", "service", "node", "event_kind", "since_unix_ms", "until_unix_ms"},
    Query.KIND_AUDIT: {"id", "app", "since_unix_ms", "until_unix_ms"},
}


def check_query(query: Query) -> None:
    """Raises Refused if the query has no kind, uses a filter that does not apply, or exceeds a limit."""
    if query.kind not in _FILTERS:
        raise Refused(f"a query needs a kind: {', '.join(map(Query.Kind.Name, _FILTERS))}")
    for field, value in query.ListFields():
        if field.name not in _COMMON_FIELDS | _FILTERS[query.kind]:
            raise Refused(f"the filter `{field.name}` does not apply to {Query.Kind.Name(query.kind)}")
        if isinstance(value, str) and len(value) > TEXT_CHARACTERS_MAX:
            raise Refused(f"`{field.name}` is longer than {TEXT_CHARACTERS_MAX} characters")
    if query.limit > ROWS_MAX:
        raise Refused(f"a page has at most {ROWS_MAX} rows; ask for the next one with `after`")
    if len(search_terms(query)) > WORDS_MAX:
        raise Refused(f"a search has at most {WORDS_MAX} words")


def limit_of(query: Query) -> int:
    return query.limit or ROWS_DEFAULT


def search_terms(query: Query) -> tuple[str, ...]:
    return tuple(query.search.casefold().split())


def contains_terms(terms: tuple[str, ...], *texts: str) -> bool:
    text = " ".join(texts).casefold()
    return all(word in text for word in terms)


def key_of(*names: str, identifier: str) -> str:
    """Returns a sort key that puts host-2 before host-10. A space sorts before every character of a name."""
    return f"{_DIGITS.sub(lambda digits: digits[0].zfill(6), ' '.join(names))} {identifier}"
