"""Declares the commands for alerts.

A command's `method` is the API method or right that `fairway auth can-i` checks for it.
"""

from __future__ import annotations

from cli.catalogue.command import ALL_TENANTS, OUTPUT, QUIET, Command, flag, option

ALERTS: tuple[Command, ...] = (
    Command(
        "alert ls",
        "cli.commands.alerts:ls",
        "List the alerts that are firing or pending.",
        ("fairway alert ls", "fairway alert ls --all --app shop", "fairway alert ls -o json"),
        (
            flag("-a", "--all", help="include resolved alerts"),
            option("--app", metavar="APP", default="", help="show only alerts of this app"),
            ALL_TENANTS,
            QUIET,
            OUTPUT,
        ),
        method="ListAlerts",
    ),
    Command(
        "alert show",
        "cli.commands.alerts:show",
        "Show alerts with their reason, advice and last log lines.",
        ("fairway alert show shop/web", "fairway alert show host-down"),
        (option("target", metavar="ALERT", help="ID, name or subject of an alert"), OUTPUT),
        method="ListAlerts",
    ),
    Command(
        "alert silence",
        "cli.commands.alerts:silence",
        "Stop sending matching alerts for a while. They are still listed.",
        (
            'fairway alert silence host-2 --for 4h --comment "new disk"',
            "fairway alert silence shop/web --alert restart-loop",
            "fairway alert silence --all --for 30m",
        ),
        (
            option("target", metavar="TARGET", nargs="?", help="an alert's ID, or a host, app, service or volume"),
            option("--alert", metavar="NAME", help="only alerts of this name, such as disk-filling"),
            flag("--all", help="silence all alerts"),
            option("--for", dest="duration", metavar="DURATION", default="2h", help="how long (default 2h)"),
            option("--comment", metavar="TEXT", default="", help="why"),
            OUTPUT,
        ),
        method="CreateSilence",
    ),
    Command(
        "alert test",
        "cli.commands.webhooks:send_test",
        "Send a test alert to the webhooks that get alerts, and show their answers. Exits with 1 if one fails.",
        ("fairway alert test", "fairway alert test team mail"),
        (option("names", metavar="WEBHOOK", nargs="*", help="only these webhooks"), OUTPUT),
        method="TestWebhooks",
    ),
    Command(
        "alert silences",
        "cli.commands.alerts:silences",
        "List the silences.",
        ("fairway alert silences",),
        (ALL_TENANTS, QUIET, OUTPUT),
        method="ListAlerts",
    ),
    Command(
        "alert unsilence",
        "cli.commands.alerts:unsilence",
        "End a silence.",
        ("fairway alert unsilence k3v9q2mx",),
        (option("silence", metavar="SILENCE", help="ID of the silence"), OUTPUT),
        method="CreateSilence",
    ),
)
