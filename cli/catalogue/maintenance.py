"""Declares the commands for rolling maintenance of hosts. A "run" is one pass over the hosts.

A `form` names a table of fields, each of which becomes a further option.
"""

from __future__ import annotations

from cli.catalogue.command import DETACH, NODE, OUTPUT, QUIET, Command, Option, flag, option, repeatable
from cli.catalogue.upgrade import ALLOW_DOWNGRADE, SHA256, UPGRADE, UPGRADE_FAIRWAY

_RUN_HELP = "name of the run (default: the open one, or else the last)"
_RUN = option("run_name", metavar="MAINTENANCE", nargs="?", default="", help=_RUN_HELP)


def _command(verb: str, description: str, examples: tuple[str, ...], *options: Option, form: str = "") -> Command:
    return Command(
        f"maintenance {verb}",
        f"cli.commands.maintenance:{verb.replace(' ', '_')}",
        description,
        tuple(f"fairway maintenance {verb} {example}".rstrip() for example in examples),
        options,
        form=form,
    )


MAINTENANCE: tuple[Command, ...] = (
    UPGRADE,
    _command(
        "run",
        "Patch or reboot hosts one after the other. Each is drained before a reboot, and verified afterwards.",
        (
            "--patch",
            "--reboot --dry-run",
            "--hosts zone=a --script patch.sh --reboot --check 'systemctl is-active ssh'",
        ),
        UPGRADE_FAIRWAY,
        SHA256,
        ALLOW_DOWNGRADE,
        flag("--dry-run", help="only show what would happen to each host and its tasks"),
        DETACH,
        OUTPUT,
        form="spec.maintenance.runs:RUN",
    ),
    _command("ls", "List maintenance runs.", ("",), QUIET, OUTPUT),
    _command(
        "show",
        "Show the hosts and steps of a run.",
        ("", "run-3 --follow"),
        _RUN,
        flag("-f", "--follow", help="show progress until the run ends or pauses"),
        OUTPUT,
    ),
    _command(
        "logs",
        "Show the output of a run's commands.",
        ("", "run-3 --host host-2"),
        _RUN,
        repeatable("--host", metavar="HOST", help="only this host; may be repeated"),
        flag("-f", "--follow", help="keep printing until the run ends or pauses"),
    ),
    _command("pause", "Pause a run. Hosts that are in progress finish.", ("",), _RUN, OUTPUT),
    _command("resume", "Resume a run. Hosts that failed are tried again.", ("",), _RUN, DETACH, OUTPUT),
    _command("skip", "Leave a host out of a run. A run that it paused continues.", ("host-2",), NODE, _RUN, OUTPUT),
    _command("abort", "End a run and remove its cordons. Commands that have started finish.", ("",), _RUN, OUTPUT),
    _command(
        "schedule set",
        "Create or replace a schedule, which starts a run in each of its windows, and show what a run would do.",
        ("monthly --window 'second Tuesday 02:00-05:00' --time-zone Europe/Berlin --patch",),
        option("name", metavar="SCHEDULE", help="name of the schedule"),
        OUTPUT,
        form="spec.maintenance.runs:SCHEDULE",
    ),
    _command("schedule ls", "List schedules with their next window.", ("",), QUIET, OUTPUT),
    _command(
        "schedule rm",
        "Remove a schedule. Its run takes no further host.",
        ("monthly",),
        option("name", metavar="SCHEDULE", help="name of the schedule"),
    ),
)
