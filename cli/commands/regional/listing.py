"""Implements `ps` and `status` across several regions.

`home` is the connection to the user's own region, through which the others are reached.
"""

from __future__ import annotations

import argparse
from collections.abc import Callable, Sequence
from typing import Any

from cli.commands import apps
from cli.commands import cluster as clusters
from cli.connection import connect
from cli.printing import output
from cli.regions import about_region, chosen_regions, is_not_found, list_regions, reading_region
from cli.targets import chosen_app
from connection.cluster import Cluster
from connection.failure import EXIT_OK, CommandFailed
from proto.regions_api_pb2 import ListRegionsReply


def ps(options: argparse.Namespace) -> int:
    json_items: list[dict[str, Any]] = []

    def show(name: str, cluster: Cluster) -> None:
        listing = apps.find_tasks(options, cluster)
        if options.output == "json" and not options.quiet:
            json_items.extend({"region": name, **output.plain(task)} for task in listing.tasks)
            return
        if not options.quiet:
            print(f"{'' if name == names[0] else chr(10)}Region {name}:")
        apps.show_tasks(options, listing)

    if app := chosen_app():  # the app may run only in other regions
        options.targets = [target if "/" in target else f"{app}/{target}" for target in options.targets] or [app]
    home = apps.connect_for_tasks(options)
    regions = list_regions(home)
    names = chosen_regions(options.regions, regions)
    failures = _for_each_region(home, regions, names, show)
    if options.output == "json" and not options.quiet:
        output.print_json(json_items)
    return conclude("ps", names, failures)


def status(options: argparse.Namespace) -> int:
    json_items: list[dict[str, Any]] = []

    def show(name: str, cluster: Cluster) -> None:
        region_status = clusters.read_status(cluster)
        if options.output == "json":
            json_items.append({"region": name, **clusters.status_as_json(*region_status, None)})
        else:
            print(f"{'' if name == names[0] else chr(10)}Region {name}:")
            clusters.print_status(options, *region_status, None)

    home = connect(options, all_tenants=True)
    regions = list_regions(home)
    names = chosen_regions(options.regions, regions)
    failures = _for_each_region(home, regions, names, show)
    if options.output == "json":
        output.print_json(json_items)
    return conclude("status", names, failures)


def _for_each_region(
    home: Cluster, regions: ListRegionsReply, names: Sequence[str], show: Callable[[str, Cluster], None]
) -> dict[str, CommandFailed]:
    failures = {}
    for name in names:
        try:
            with reading_region(home, name, regions) as cluster:
                show(name, cluster)
        except CommandFailed as failure:
            failures[name] = failure
    return failures


def conclude(operation: str, names: Sequence[str], failures: dict[str, CommandFailed]) -> int:
    """Returns EXIT_OK, or raises CommandFailed if a failure left a region out of the output.

    An app need not run in every region, so "not found" is ignored unless all regions failed.
    """
    if len(failures) < len(names):
        failures = {name: failure for name, failure in failures.items() if not is_not_found(failure)}
    if not failures:
        return EXIT_OK
    message = "; ".join(about_region(name, failure) for name, failure in failures.items())
    raise CommandFailed(operation, message, max(failure.exit_code for failure in failures.values()))
