"""Defines the exit codes and the exception that ends a command with an error message."""

from __future__ import annotations

from collections.abc import Sequence

EXIT_OK = 0
EXIT_FAILED = 1
EXIT_USAGE = 2
EXIT_UNREACHABLE = 3
EXIT_TIMED_OUT = 4
EXIT_WARNINGS = 5
EXIT_FOUND_BROKEN = 6
EXIT_TASKS_FAILED = 7
EXIT_ROLLED_BACK = 8
EXIT_PAUSED = 9
EXIT_OTHER_PROJECT = 10
EXIT_REMOVED = 11
EXIT_OVERTAKEN = 12
EXIT_WOULD_LOSE = 13
EXIT_INTERRUPTED = 130

EXIT_STATUSES = {
    EXIT_OK: "The command succeeded.",
    EXIT_FAILED: "The request failed or was refused.",
    EXIT_USAGE: "The command line is invalid.",
    EXIT_UNREACHABLE: "The cluster or a new host is unreachable, or the majority is lost.",
    EXIT_TIMED_OUT: "The command stopped waiting at its timeout. What it started continues in the cluster.",
    EXIT_WARNINGS: "`doctor` or `host check` found warnings, or `image outdated --exit-code` found an outdated image.",
    EXIT_FOUND_BROKEN: "`doctor` or `host check` found errors, a hop of `network trace` failed, `network policy test` "
    "found the connection denied, `route test` found no route, or a `chaos` experiment did not pass.",
    EXIT_TASKS_FAILED: "New tasks failed and the rollout stopped, the app cannot be served, or a job failed.",
    EXIT_ROLLED_BACK: "New tasks failed, and the service was rolled back.",
    EXIT_PAUSED: "A rollout is paused or waits for promotion, or a maintenance run is paused.",
    EXIT_OTHER_PROJECT: "The app was deployed from another project, so `deploy` or `down` changed nothing.",
    EXIT_REMOVED: "The app or a service was removed during the deploy.",
    EXIT_OVERTAKEN: "Another deploy changed the app at the same time.",
    EXIT_WOULD_LOSE: "`deploy` would have taken something away and changed nothing, because of `--stop-on-loss` or "
    "your answer.",
    EXIT_INTERRUPTED: "The command was interrupted with Ctrl-C.",
}
OWN_EXIT_STATUS = "`exec` and `run` return the exit status of their command. `run` returns 125 if it could not start."


class CommandFailed(Exception):
    """Ends the command with `exit_code` and "fairway: <operation>: <message>" on stderr."""

    def __init__(self, operation: str, message: str, exit_code: int = EXIT_FAILED) -> None:
        super().__init__(f"{operation}: {message}" if operation else message)
        self.operation = operation
        self.message = message
        self.exit_code = exit_code


def raise_all(failures: Sequence[CommandFailed]) -> None:
    """Raises one CommandFailed with all the messages, if there are any. It keeps an exit code that they share."""
    if len(failures) == 1:
        raise failures[0]
    if failures:
        codes = {failure.exit_code for failure in failures}
        raise CommandFailed("", "\nfairway: ".join(map(str, failures)), codes.pop() if len(codes) == 1 else EXIT_FAILED)
