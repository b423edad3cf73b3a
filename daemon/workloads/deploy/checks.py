"""Validates an app before it is deployed, wherever its spec comes from. Raises Refused."""

from __future__ import annotations

from daemon.node.errors import Refused
from proto import control_pb2 as control
from spec import app as spec_app

PROBLEMS_SHOWN_MAX = 10


def check_app(app: control.AppSpec) -> None:
    """Runs the checks that need no cluster state, by the same rules as the `fairway` command."""
    refuse_problems([str(problem) for problem in spec_app.check_app(app)])


def refuse_problems(problems: list[str], *heading: str) -> None:
    """Raises Refused with a line for each of the first problems, if there are any."""
    if len(problems) > PROBLEMS_SHOWN_MAX:
        problems[PROBLEMS_SHOWN_MAX:] = [f"and {len(problems) - PROBLEMS_SHOWN_MAX} more problems"]
    if problems:
        raise Refused("\n".join([*heading, *problems]))
