"""Declares the commands for the web page.

A command's `method` is the API method or right that `fairway auth can-i` checks for it.
"""

from __future__ import annotations

from cli.catalogue.command import OUTPUT, Command, flag, option, repeatable

UI: tuple[Command, ...] = (
    Command(
        "ui",
        "cli.commands.ui.loopback:serve",
        "Open the web page in your browser, with your own rights.",
        ("fairway ui", "fairway ui --no-browser --port 8080"),
        (
            flag("--no-browser", help="only print the link"),
            option(
                "--port",
                type=int,
                metavar="PORT",
                help="listen on this port of 127.0.0.1 (default 7480, or any free one)",
            ),
        ),
        method="GetCluster",
    ),
    Command(
        "ui enable",
        "cli.commands.ui.route:enable",
        "Serve the web page at a host name, with sign-in by token or OIDC.",
        (
            "fairway ui enable fairway.example.com --tls letsencrypt",
            "fairway ui enable fairway.internal --allow-from 10.0.0.0/8",
        ),
        (
            option("hostname", metavar="HOSTNAME", help="a name that points at your hosts"),
            option(
                "--tls",
                metavar="ISSUER",
                default="",
                help="cluster, letsencrypt or another issuer (default: as before, at first cluster)",
            ),
            repeatable(
                "--allow-from", metavar="CIDR", help="refuse other addresses; may be repeated; 'all' lifts the limit"
            ),
            OUTPUT,
        ),
        method="admin",
    ),
    Command(
        "ui disable",
        "cli.commands.ui.route:disable",
        "Remove the web page's route, and end all its sessions.",
        ("fairway ui disable",),
        (OUTPUT,),
        method="admin",
    ),
    Command(
        "ui status",
        "cli.commands.ui.route:status",
        "Show where the web page is served, and what is wrong with it.",
        ("fairway ui status",),
        (OUTPUT,),
    ),
)
