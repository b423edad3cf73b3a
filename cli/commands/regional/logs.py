"""`logs --regions`."""

from __future__ import annotations

import argparse
import queue
import threading
from collections.abc import Callable

from cli.commands.regional.listing import conclude
from cli.commands.tasks.logs import Lines, Printer, log_request, read_lines
from cli.compose_files import app_here
from cli.connection import connect
from cli.failure import CommandFailed
from cli.printing import output
from cli.regions import about_region, chosen_regions, is_not_found, list_regions, reading_region
from cli.targets import or_app_here, resolve_all

QUEUED_CHUNKS_MAX = 16


def logs(options: argparse.Namespace) -> int:
    """Region after region; with --follow, all at once."""
    home = connect(options)
    options.targets = resolve_all(home, "logs", options.targets)
    if not options.targets:  # the folder's app may run only elsewhere
        options.targets = [app] if (app := app_here()) else or_app_here(home, "logs", [])
    log_request(options)
    listed = list_regions(home)
    names = chosen_regions(options.regions, listed)
    printers = {name: Printer(options, name) for name in names}
    failures: dict[str, CommandFailed] = {}
    arrived: queue.Queue[tuple[str, Lines | Exception | None]] = queue.Queue(QUEUED_CHUNKS_MAX)

    def read(name: str, take: Callable[[Lines], None]) -> None:
        with reading_region(home, name, listed) as there:
            if there is not home:
                list_regions(there)  # a stream has no time limit
            for lines in read_lines(options, there, log_request(options)):
                take(lines)

    def follow(name: str) -> None:
        try:
            read(name, lambda lines: arrived.put((name, lines)))
        except Exception as error:  # for the main thread
            arrived.put((name, error))
        else:
            arrived.put((name, None))

    following = set(names) if options.follow and len(names) > 1 else set()
    for name in names:
        if following:
            threading.Thread(target=follow, args=(name,), daemon=True).start()
            continue
        try:
            read(name, printers[name].print_all)
        except CommandFailed as failure:
            failures[name] = failure
    while following:
        name, what = arrived.get()
        if isinstance(what, tuple):
            printers[name].print_all(what)
            continue
        following.remove(name)
        if isinstance(what, CommandFailed):
            failures[name] = what
            if following and not is_not_found(what):
                output.warn(f"{about_region(name, what)}; it is not followed any further")
        elif what is not None:
            raise what
    return conclude("logs", names, failures)
