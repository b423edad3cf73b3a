"""Selects the progress to print in a pipe or CI log: results and long waits. Pure."""

from __future__ import annotations

from dataclasses import dataclass

from cli.progress.stages import Line, Progress

LONG_WAIT_S = 10.0  # also the minimum interval between two lines about the same wait
UNCHANGED_WAIT_S = 60.0  # CI systems end jobs that print nothing
_SUFFIXES = {"failed": " (failed)", "back": " (rolled back)", "paused": " (paused)"}


@dataclass(frozen=True)
class _LastReport:
    line: Line | None  # None if this wait has not been reported yet
    at_s: float


def _format_waiting(line: Line) -> str:
    return "; ".join([f"{line.name}: waiting, {line.text}", *line.reasons])


class ProgressLog:
    """Turns changes in progress into log lines. `gone` is the text for an entry that has disappeared."""

    def __init__(self, gone: str = "gone") -> None:
        self._gone = gone
        self._said: dict[str, _LastReport] = {}
        self._last = Progress(())

    def unsaid(self) -> list[str]:
        """Returns the waits that have not been reported yet, for when the command gives up."""
        return [
            _format_waiting(line)
            for line in self._last.lines
            if line.mark == "going" and line != self._said[line.name].line
        ]

    def of(self, progress: Progress, elapsed_s: float) -> list[str]:
        """Returns the new lines to print. Failure reasons are left for the command's error message."""
        messages = [
            f"{name}: {self._gone}" for name in sorted(self._said.keys() - {line.name for line in progress.lines})
        ]
        before = self._said
        self._said = {}
        self._last = progress
        for line in progress.lines:
            reported = before.get(line.name, _LastReport(None, elapsed_s))
            if line.mark != "going":
                if reported.line is None or (reported.line.mark, reported.line.text) != (line.mark, line.text):
                    messages.append(f"{line.name}: {line.text}{_SUFFIXES.get(line.mark, '')}")
                reported = _LastReport(line, elapsed_s)
            elif reported.line is not None and reported.line.mark != "going":
                reported = _LastReport(None, elapsed_s)
            elif elapsed_s - reported.at_s >= (UNCHANGED_WAIT_S if line == reported.line else LONG_WAIT_S):
                messages.append(_format_waiting(line))
                reported = _LastReport(line, elapsed_s)
            self._said[line.name] = reported
        return messages
