"""What is worth a line in a pipe or a CI log: a result, or a long wait. Pure."""

from __future__ import annotations

from dataclasses import dataclass

from cli.progress.stages import Line, Progress

LONG_WAIT_S = 10.0  # also the least time between two lines about one wait
UNCHANGED_WAIT_S = 60.0  # CI systems end jobs that print nothing
_AFTERWORDS = {"failed": " (failed)", "back": " (rolled back)", "paused": " (paused)"}


@dataclass(frozen=True)
class _Said:
    line: Line | None  # None: nothing of this wait yet
    at_s: float


def _waiting(line: Line) -> str:
    return "; ".join([f"{line.name}: waiting, {line.text}", *line.reasons])


class News:
    """Reports the changes of a progress. `gone` is what it says of a line that is no longer there."""

    def __init__(self, gone: str = "gone") -> None:
        self._gone = gone
        self._said: dict[str, _Said] = {}
        self._last = Progress(())

    def unsaid(self) -> list[str]:
        """What is still waited for, when the command gives up."""
        return [
            _waiting(line) for line in self._last.lines if line.mark == "going" and line != self._said[line.name].line
        ]

    def of(self, progress: Progress, elapsed_s: float) -> list[str]:
        """The reasons of a failure are left to the command's error."""
        found = [f"{name}: {self._gone}" for name in sorted(self._said.keys() - {line.name for line in progress.lines})]
        before, self._said, self._last = self._said, {}, progress
        for line in progress.lines:
            said = before.get(line.name, _Said(None, elapsed_s))
            if line.mark != "going":
                if said.line is None or (said.line.mark, said.line.text) != (line.mark, line.text):
                    found.append(f"{line.name}: {line.text}{_AFTERWORDS.get(line.mark, '')}")
                said = _Said(line, elapsed_s)
            elif said.line is not None and said.line.mark != "going":
                said = _Said(None, elapsed_s)
            elif elapsed_s - said.at_s >= (UNCHANGED_WAIT_S if line == said.line else LONG_WAIT_S):
                found.append(_waiting(line))
                said = _Said(line, elapsed_s)
            self._said[line.name] = said
        return found
