"""The commands of the web page."""

from __future__ import annotations

from cli.catalogue.command import Command, flag, option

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
    ),
)
