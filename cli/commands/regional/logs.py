"""Implements `logs --regions`, which prints the logs of several linked clusters (regions).

`app_here` is the app whose Compose file is in the current folder.
"""

from __future__ import annotations

import argparse
import queue
import threading
from collections.abc import Callable

from cli.commands.regional.listing import conclude
from cli.commands.tasks.logs import Lines, Printer, log_request, read_lines
from cli.compose_files import app_here
from cli.connection import connect
from cli.printing import output
from cli.regions import about_region, chosen_regions, is_not_found, list_regions, reading_region
from cli.targets import or_app_here, resolve_all
from connection.failure import CommandFailed

QUEUED_CHUNKS_MAX = 16


def logs(options: argparse.Namespace) -> int:
    """Prints the logs of each region in turn, or of all regions concurrently with --follow."""
    own_region = connect(options)
    options.targets = resolve_all(own_region, "logs", options.targets)
    if not options.targets:  # the current folder's app may run only in other regions
        options.targets = [app] if (app := app_here()) else or_app_here(own_region, "logs", [])
    log_request(options)
    regions = list_regions(own_region)
    names = chosen_regions(options.regions, regions)
    printers = {name: Printer(options, name) for name in names}
    failures: dict[str, CommandFailed] = {}
    results: queue.Queue[tuple[str, Lines | Exception | None]] = queue.Queue(QUEUED_CHUNKS_MAX)

    def read(name: str, on_lines: Callable[[Lines], None]) -> None:
        with reading_region(own_region, name, regions) as cluster:
            if cluster is not own_region:
                list_regions(cluster)  # check that the region answers, since the log stream has no timeout
            for lines in read_lines(options, cluster, log_request(options)):
                on_lines(lines)

    def follow(name: str) -> None:
        try:
            read(name, lambda lines: results.put((name, lines)))
        except Exception as error:  # handled by the main thread
            results.put((name, error))
        else:
            results.put((name, None))

    followed_regions = set(names) if options.follow and len(names) > 1 else set()
    for name in names:
        if followed_regions:
            threading.Thread(target=follow, args=(name,), daemon=True).start()
            continue
        try:
            read(name, printers[name].print_all)
        except CommandFailed as failure:
            failures[name] = failure
    while followed_regions:
        name, result = results.get()
        if isinstance(result, tuple):
            printers[name].print_all(result)
            continue
        followed_regions.remove(name)
        if isinstance(result, CommandFailed):
            failures[name] = result
            if followed_regions and not is_not_found(result):
                output.warn(f"{about_region(name, result)}; it is not followed any further")
        elif result is not None:
            raise result
    return conclude("logs", names, failures)
