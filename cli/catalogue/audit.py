"""Declares the commands for the audit log.

A command's `method` is the API method or right that `fairway auth can-i` checks for it.
"""

from __future__ import annotations

from cli.catalogue.command import OUTPUT, SINCE, Command, flag, option

AUDIT: tuple[Command, ...] = (
    Command(
        "audit",
        "cli.commands.audit:audit",
        "Show who did what, and who was refused.",
        ("fairway audit --since 24h", "fairway audit --user anna --app shop", "fairway audit --refused -f -o json"),
        (
            flag("-f", "--follow", help="follow new records"),
            SINCE,
            option("--until", metavar="WHEN", default="", help="end at a time or a duration ago"),
            option("--user", metavar="NAME", default="", help="show only records of this user, token or operator"),
            option("--app", metavar="APP", default="", help="show only records of this app"),
            flag("--refused", help="show only refused calls"),
            OUTPUT,
        ),
        method="ListAudit",
    ),
    Command(
        "audit retention",
        "cli.commands.audit:retention",
        "Show or set how long audit records are kept.",
        ("fairway audit retention", "fairway audit retention --age 365d --size 32MiB"),
        (
            option("--age", metavar="DURATION", default="", help="delete older records (default 90d)"),
            option("--size", metavar="SIZE", default="", help="keep at most this much (default 8MiB)"),
            OUTPUT,
        ),
        method="admin",
    ),
)
