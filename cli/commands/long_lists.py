"""Lists of a large cluster: fetched in pages, and summarised where a person would not read them."""

from __future__ import annotations

import argparse
import sys
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from cli.failure import EXIT_USAGE, CommandFailed

TASKS_PER_PAGE, NODES_PER_PAGE = 1_000, 250
TERMINAL_ROWS_MAX = 500
SUMMARY_ROWS_MAX = 50


def pages(method: Callable[[Any], Any], request: Any, limit: int) -> Iterator[Any]:
    """The replies to a request with `limit` and `after`. An older daemon puts everything into the first."""
    request.limit = limit
    while True:
        yield (reply := method(request))
        if not reply.next:
            return
        request.after = reply.next


def wants_summary(options: argparse.Namespace, row_count: int) -> bool:
    """Without --summary only on a terminal: a script gets every row. Raises CommandFailed."""
    is_table = options.output == "table" and not getattr(options, "quiet", False)
    if getattr(options, "summary", False):
        if not is_table:
            raise CommandFailed("summarise the list", "--summary goes with neither -q nor -o", EXIT_USAGE)
        return True
    return is_table and row_count > TERMINAL_ROWS_MAX and sys.stdout.isatty()


def counted(kinds: Iterable[str]) -> str:
    """ "48 running, 2 pending" """
    return ", ".join(f"{count} {kind}" for kind, count in Counter(kinds).most_common())
