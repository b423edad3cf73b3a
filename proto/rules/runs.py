"""Determines which execution ("run") of a job, or of any other service that runs to completion, a task belongs to."""

from __future__ import annotations

from proto.objects_pb2 import Task


def run_number(task: Task) -> int:
    """Returns the number of a task's run. A service that is not a job runs once for each revision."""
    return task.run or task.generation
