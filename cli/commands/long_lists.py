"""Fetches long lists in pages, and summarises those that are too long to read."""

from __future__ import annotations

import argparse
import sys
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from connection.failure import EXIT_USAGE, CommandFailed

TASKS_PER_PAGE = 1_000
NODES_PER_PAGE = 250
TERMINAL_ROWS_MAX = 500
SUMMARY_ROWS_MAX = 50


def pages(method: Callable[[Any], Any], request: Any, limit: int) -> Iterator[Any]:
    """Yields each page of a request that has `limit` and `after` fields. An older daemon returns a single page."""
    request.limit = limit
    while True:
        yield (reply := method(request))
        if not reply.next:
            return
        request.after = reply.next


def wants_summary(options: argparse.Namespace, row_count: int) -> bool:
    """Returns whether to print a summary instead of the rows.

    Without --summary, only a long table on a terminal is summarised, so scripts get every row. Raises CommandFailed if
    --summary is combined with -q or -o.
    """
    is_table = options.output == "table" and not getattr(options, "quiet", False)
    if getattr(options, "summary", False):
        if not is_table:
            raise CommandFailed("summarise the list", "--summary goes with neither -q nor -o", EXIT_USAGE)
        return True
    return is_table and row_count > TERMINAL_ROWS_MAX and sys.stdout.isatty()


def format_counts(values: Iterable[str]) -> str:
    """Formats how often each value occurs, such as "48 running, 2 pending"."""
    return ", ".join(f"{count} {value}" for value, count in Counter(values).most_common())
