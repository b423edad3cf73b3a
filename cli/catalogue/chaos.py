"""Declares the commands for chaos experiments."""

from __future__ import annotations

from cli.catalogue.command import OUTPUT, Command, Option, option


def _experiment(kind: str, help: str, example: str, *extra_options: Option) -> Command:
    options = (
        option("service", metavar="SERVICE", help="SERVICE or APP/SERVICE"),
        *extra_options,
        option("--tasks", metavar="N", type=int, default=1, help="number of ready tasks, chosen at random (default 1)"),
        option("--for", dest="duration", metavar="DURATION", default="30s", help="how long it lasts (default 30s)"),
        option("--check", metavar="COMMAND", help="run this shell command here every second, and abort when it fails"),
        option("--recovery", metavar="DURATION", default="1m", help="time to recover afterwards (default 1m)"),
        OUTPUT,
    )
    return Command(
        f"chaos {kind}", f"cli.commands.tasks.chaos:{kind}", help, (f"fairway chaos {kind} {example}",), options
    )


CHAOS: tuple[Command, ...] = (
    _experiment("kill", "Kill tasks of a service and watch it recover.", "shop/web --tasks 2"),
    _experiment("partition", "Cut tasks of a service off from the network for a while.", "shop/db --for 10s"),
    _experiment(
        "cpu",
        "Use up the CPU time of a service's tasks for a while.",
        "shop/web --workers 4",
        option("--workers", metavar="N", type=int, default=1, help="busy processes for each task (default 1)"),
    ),
    _experiment(
        "disk",
        "Take disk space from a service's tasks for a while.",
        "shop/db --path /data --size 1G",
        option("--path", required=True, help="a folder in the task"),
        option("--size", help="how much to take (default: all that is free, only on a tmpfs)"),
    ),
)
