"""Asks for confirmation before a deploy replaces another project's app of the same name."""

from __future__ import annotations

from cli.printing import humanize
from cli.questions import agrees, has_terminal
from connection.failure import EXIT_OTHER_PROJECT, CommandFailed
from proto import control_pb2

Change = control_pb2.ServiceChange


def removed_services(plan: control_pb2.PlanAppReply) -> list[str]:
    """Returns a line for each service that the deploy would remove."""
    return [
        f"- service {change.service}: {humanize.plural(change.replicas_before, 'task')} stopped"
        for change in plan.changes
        if change.action == Change.REMOVE
    ]


def describe_take_over(name: str, plan: control_pb2.PlanAppReply) -> str:
    """Describes what the deploy would do to the other project's app."""
    removed_names = [change.service for change in plan.changes if change.action == Change.REMOVE]
    changed_names = [change.service for change in plan.changes if change.action in (Change.UPDATE, Change.SCALE)]
    effects = [
        f"{verb} {', '.join(names)}" for verb, names in (("remove", removed_names), ("change", changed_names)) if names
    ]
    return f"app {name} was deployed from another project, and this one would {' and '.join(effects)} there"


def confirm_take_over(name: str, plan: control_pb2.PlanAppReply) -> None:
    """Raises CommandFailed with EXIT_OTHER_PROJECT unless the user confirms on a terminal."""
    description = describe_take_over(name, plan)
    if has_terminal() and agrees(f"{description[0].upper()}{description[1:]}.\nReplace it?"):
        return
    remedy = "deploy it under a name of its own (--name NAME, or name: in the file), or replace it with --take-over"
    raise CommandFailed(f"deploy {name}", f"nothing was changed: {description}; {remedy}", EXIT_OTHER_PROJECT)
