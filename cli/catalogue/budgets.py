"""Declares the commands for quotas of tenants and for balancing tasks over hosts.

A command's `method` is the API method or right that `fairway auth can-i` checks for it. A `form` names a table of
fields, each of which becomes a further option.
"""

from __future__ import annotations

from cli.catalogue.command import DETACH, OUTPUT, QUIET, TIMEOUT, Command, flag, option

_TENANT = option("name", metavar="TENANT", help="tenant name; objects without a tenant belong to default")

BUDGETS: tuple[Command, ...] = (
    Command(
        "rebalance",
        "cli.commands.rebalance:rebalance",
        "Even out the load across hosts. Each replacement starts before the old task stops.",
        (
            "fairway rebalance --dry-run",
            "fairway rebalance shop/web",
            "fairway rebalance --automatic on --after 5m --moves-per-minute 4",
        ),
        (
            option(
                "service", metavar="SERVICE", nargs="?", default="", help="NAME or APP/NAME (default: all services)"
            ),
            flag("--dry-run", help="only show which tasks would move, and why"),
            flag("--stop", help="cancel moves that have not started"),
            flag("--status", help="show the settings and the current moves"),
            option("--automatic", choices=["on", "off"], default="", help="rebalance automatically (default off)"),
            option(
                "--after",
                metavar="DURATION",
                default="",
                help="with --automatic: wait until the cluster has been unchanged for this long (default 1m)",
            ),
            option(
                "--moves-per-minute",
                metavar="N",
                default="",
                help="maximum moves per minute in the cluster (default 10)",
            ),
            DETACH,
            TIMEOUT,
            OUTPUT,
        ),
        method="admin",
    ),
    Command(
        "quota set",
        "cli.commands.tenants.quotas:change",
        "Set the quota of a tenant. Use none to remove a limit. Tasks over the quota stay pending; running tasks stay.",
        (
            "fairway quota set default --tasks 50 --cpu 16 --memory 64g",
            "fairway quota set team-a --ports 5 --volumes none",
        ),
        (
            _TENANT,
            OUTPUT,
        ),
        form="spec.tenants:QUOTA",
    ),
    Command(
        "quota ls",
        "cli.commands.tenants.quotas:ls",
        "List the quota and usage of each tenant.",
        ("fairway quota ls", "fairway quota ls -o json"),
        (QUIET, OUTPUT),
        method="GetCluster",
    ),
    Command(
        "quota show",
        "cli.commands.tenants.quotas:show",
        "Show the quota and usage of a tenant.",
        ("fairway quota show default",),
        (_TENANT, OUTPUT),
        method="GetCluster",
    ),
    Command(
        "quota rm",
        "cli.commands.tenants.quotas:remove",
        "Remove the quota of a tenant.",
        ("fairway quota rm team-a",),
        (_TENANT, OUTPUT),
    ),
)
