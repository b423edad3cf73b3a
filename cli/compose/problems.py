"""Sorts and formats the errors in a Compose file, so that all are reported at once."""

from __future__ import annotations

from dataclasses import dataclass
from operator import attrgetter

PROBLEMS_SHOWN_MAX = 50
# A message that begins with one of these verbs has the key path as its subject, so no colon separates them.
_VERBS = frozenset(
    [
        "is",
        "has",
        "must",
        "needs",
        "takes",
        "mounts",
        "publishes",
        "reserves",
        "belongs",
        "names",
        "depends",
        "uses",
        "waits",
        "cannot",
        "leads",
        "differs",
        "ends",
    ]
)


@dataclass(frozen=True, order=True)
class Problem:
    """Describes one error or warning.

    `line` counts from 1, and `path` looks like "services.web.ports[0]". `file` is set only if the problem is not in the
    main file.
    """

    line: int
    path: str
    message: str
    file: str = ""


class ComposeRefused(Exception):
    """Reports all the problems that prevent a file from being deployed."""

    def __init__(self, file: str, problems: list[Problem]) -> None:
        self.file = file
        self.problems = sorted(set(problems), key=attrgetter("file", "line", "path", "message"))
        lines = [render(file, problem) for problem in self.problems[:PROBLEMS_SHOWN_MAX]]
        omitted_count = len(self.problems) - len(lines)
        if omitted_count > 0:
            lines.append(f"... and {omitted_count} more")
        super().__init__("\n".join(lines))


def render(file: str, problem: Problem) -> str:
    """Formats a problem, such as "compose.yaml:14: services.web.blkio_config is not supported by Fairway"."""
    separator = " " if problem.message.split(" ", 1)[0] in _VERBS else ": "
    subject = f"{problem.path}{separator}" if problem.path else ""
    file = problem.file or file
    location = f"{file}:{problem.line}" if problem.line else file
    return f"{location}: {subject}{problem.message}"
