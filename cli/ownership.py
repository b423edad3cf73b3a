"""Before a deploy replaces what another project has deployed under the same name: says what goes, and asks."""

from __future__ import annotations

from cli.failure import EXIT_OTHER_PROJECT, CommandFailed
from cli.printing import words
from cli.questions import agrees, has_terminal
from proto import control_pb2

Change = control_pb2.ServiceChange


def removed(plan: control_pb2.PlanAppReply) -> list[str]:
    """Lines about the services that the files do not name any more."""
    return [
        f"- service {change.service}: {words.plural(change.replicas_before, 'task')} stopped"
        for change in plan.changes
        if change.action == Change.REMOVE
    ]


def from_elsewhere(name: str, plan: control_pb2.PlanAppReply) -> str:
    """What this project would do to the other one's app, in a sentence."""
    going = [each.service for each in plan.changes if each.action == Change.REMOVE]
    changed = [each.service for each in plan.changes if each.action in (Change.UPDATE, Change.SCALE)]
    effects = [f"{verb} {', '.join(names)}" for verb, names in (("remove", going), ("change", changed)) if names]
    return f"app {name} was deployed from another project, and this one would {' and '.join(effects)} there"


def confirm_take_over(name: str, plan: control_pb2.PlanAppReply) -> None:
    """Returns where a person at the terminal agrees. Raises CommandFailed with EXIT_OTHER_PROJECT otherwise."""
    what = from_elsewhere(name, plan)
    if has_terminal() and agrees(f"{what[0].upper()}{what[1:]}.\nReplace it?"):
        return
    remedy = "deploy it under a name of its own (--name NAME, or name: in the file), or replace it with --take-over"
    raise CommandFailed(f"deploy {name}", f"nothing was changed: {what}; {remedy}", EXIT_OTHER_PROJECT)
