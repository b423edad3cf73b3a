"""Defines the error by which any part of the agent says that a task cannot start."""

from __future__ import annotations


class TaskFailure(Exception):
    """The task cannot start, for a reason that its user can understand and change."""

    def __init__(self, message: str, exit_code: int = 0) -> None:
        """`exit_code` is the shell's code for a program that is missing or not executable, and otherwise 0."""
        super().__init__(message)
        self.exit_code = exit_code
