"""Declares the commands for network policies.

A command's `method` is the API method or right that `fairway auth can-i` checks for it.
"""

from __future__ import annotations

from cli.catalogue.command import ALL_TENANTS, OUTPUT, QUIET, WIDE, Command, flag, option

_POLICY = option("policy", metavar="POLICY", help="name, TENANT/NAME or ID; APP/SERVICE for a policy in a Compose file")

POLICY: tuple[Command, ...] = (
    Command(
        "network policy apply",
        "cli.commands.policies:apply",
        "Create or replace the policies in a file, atomically.",
        ("fairway network policy apply policies.yaml", "fairway network policy apply --check policies.yaml"),
        (
            option("file", metavar="FILE", help="YAML file with policies, or - for standard input"),
            flag("--check", help="only show what would change"),
            OUTPUT,
        ),
    ),
    Command(
        "network policy ls",
        "cli.commands.policies:ls",
        "List network policies, including those in Compose files.",
        ("fairway network policy ls", "fairway network policy ls -o wide"),
        (ALL_TENANTS, QUIET, WIDE),
        method="ListApps",
    ),
    Command(
        "network policy show",
        "cli.commands.policies:show",
        "Show a network policy, the services it selects and the connections it denied.",
        ("fairway network policy show db", "fairway network policy show shop/db"),
        (_POLICY, OUTPUT),
        method="ListApps",
    ),
    Command(
        "network policy rm",
        "cli.commands.policies:remove",
        "Remove a network policy.",
        ("fairway network policy rm db",),
        (_POLICY, OUTPUT),
    ),
    Command(
        "network policy test",
        "cli.commands.policies:test",
        "Check whether policies allow A to reach B, without sending traffic. Exits with 6 if not.",
        (
            "fairway network policy test shop/web shop/db 5432",
            "fairway network policy test 203.0.113.9 shop/web 8080",
            "fairway network policy test shop/web 198.51.100.1 53/udp",
        ),
        (
            option("source", metavar="A", help="service, task, host or IP address"),
            option("target", metavar="B", help="service, task or external IP address"),
            option(
                "port",
                metavar="PORT",
                nargs="?",
                default="",
                help="port of the task, such as 80 or 53/udp (default: ICMP)",
            ),
            flag("--published", help="connect through a port published on A's own host"),
            flag("--ipv6", help="use IPv6"),
            OUTPUT,
        ),
        method="ListApps",
    ),
)
