"""Implements `df` and `prune`, which report the hosts' disk usage and delete unused data.

`reply.silent` has one message for each host that did not respond. `high_percent` is the disk usage at which a host
starts garbage collection by itself.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Iterable, Sequence

from cli.connection import connect
from cli.local_fallback import call_with_local_fallback
from cli.printing import humanize, output
from connection.cluster import CALL_SECONDS_MAX
from connection.failure import EXIT_FAILED, EXIT_OK
from proto import control_pb2, garbage_pb2

PRUNE_SECONDS_MAX = 330.0
_KIND_LABELS = {
    "image": "Images",
    "unpacked": "Unpacked layers",
    "partial": "Parts of pulls",
    "upload": "Parts of loads",
    "log": "Logs",
    "volume": "Volumes",
}


def df(options: argparse.Namespace) -> int:
    request = control_pb2.ReadSpaceRequest(nodes=options.nodes, items=options.verbose)
    reply = call_with_local_fallback(
        connect(options, all_tenants=True),
        "read what is on the disks",
        lambda control: control.ReadSpace(request, timeout=CALL_SECONDS_MAX),
        lambda local: control_pb2.ReadSpaceReply(hosts=[local.ReadOwnSpace(request, timeout=CALL_SECONDS_MAX)]),
        repeatable=True,
    )
    if options.output == "json":
        output.print_items(reply.hosts)
    else:
        for number, host in enumerate(reply.hosts):
            print("\n" if number else "", end="")
            print("\n".join(_disk_lines(host)))
            output.print_table(("KIND", "COUNT", "IN USE", "SIZE", "RECLAIMABLE"), list(_kind_rows(host.kinds)))
            if options.verbose:
                print()
                now = time.time_ns() // 1_000_000
                output.print_table(("KIND", "NAME", "SIZE", "UNUSED FOR", "KEPT BECAUSE"), item_rows(host.items, now))
    return _warn_of_unresponsive_hosts(reply.silent)


def _disk_lines(host: garbage_pb2.HostSpace) -> list[str]:
    lines = []
    for disk in host.file_systems:
        free_bytes = max(0, disk.size_bytes - disk.used_bytes)
        uses = ", ".join(disk.holds)
        threshold_note = f", collected from {host.high_percent} %" if disk.used_percent >= host.high_percent else ""
        lines.append(
            f"{host.node}: {disk.path} ({uses}): {humanize.size(disk.used_bytes)} of {humanize.size(disk.size_bytes)} "
            f"used ({disk.used_percent} %{threshold_note}), {humanize.size(free_bytes)} free"
        )
    return lines


def _kind_rows(kinds: Iterable[garbage_pb2.SpaceKind]) -> Iterable[Sequence[str]]:
    for kind in kinds:
        if kind.count or kind.kind in ("image", "log", "volume"):
            yield (
                _KIND_LABELS.get(kind.kind, kind.kind),
                str(kind.count),
                str(kind.needed_count),
                humanize.size(kind.size_bytes),
                humanize.size(kind.reclaimable_bytes),
            )


def item_rows(items: Iterable[garbage_pb2.SpaceItem], now_unix_ms: int) -> list[Sequence[str]]:
    """Returns one table row per item, keeping the daemon's order (largest first)."""
    return [
        (
            item.kind,
            item.name,
            humanize.size(item.size_bytes),
            humanize.age(item.unused_unix_ms, now_unix_ms),
            item.needed_by,
        )
        for item in items
    ]


def prune(options: argparse.Namespace) -> int:
    request = control_pb2.CollectGarbageRequest(
        nodes=options.nodes, plan_only=options.dry_run, logs=options.logs, volumes=options.volumes
    )
    reply = call_with_local_fallback(
        connect(options, all_tenants=True),
        "prune",
        lambda control: control.CollectGarbage(request, timeout=PRUNE_SECONDS_MAX),
        lambda local: control_pb2.CollectGarbageReply(
            hosts=[local.CollectOwnGarbage(request, timeout=PRUNE_SECONDS_MAX)]
        ),
    )
    if options.output == "json":
        output.print_items(reply.hosts)
        has_failures = any(host.failures for host in reply.hosts)
        return _warn_of_unresponsive_hosts(reply.silent) or (EXIT_FAILED if has_failures else EXIT_OK)
    verb = "would free" if options.dry_run else "freed"
    has_failures = False
    for host in reply.hosts:
        for item in host.removed:
            print(f"{host.node}: {verb} {humanize.size(item.frees_bytes)}: {item.kind} {item.name}")
        for failure in host.failures:
            has_failures = True
            print(f"{host.node}: {failure}", file=sys.stderr)
    freed_bytes = sum(host.freed_bytes for host in reply.hosts)
    print(f"{verb.capitalize()} {humanize.size(freed_bytes)} on {humanize.plural(len(reply.hosts), 'host')}")
    return _warn_of_unresponsive_hosts(reply.silent) or (EXIT_FAILED if has_failures else EXIT_OK)


def _warn_of_unresponsive_hosts(warnings: Iterable[str]) -> int:
    """Prints a warning for each host that did not answer, and returns the exit status."""
    code = EXIT_OK
    for warning in warnings:
        output.warn(warning)
        code = EXIT_FAILED
    return code
