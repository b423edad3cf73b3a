"""Maps container ids to the task whose log they write to.

A dot is the separator, because containerd allows it and task ids never contain one.
"""

from __future__ import annotations


def of_init(task_id: str, number: int) -> str:
    """Returns the container id for one of the init containers that run before a task's main container."""
    return f"{task_id}.init.{number}"


def task_of(container_id: str) -> str:
    """Returns the id of the container's task. A task's main container has the same id."""
    return container_id.partition(".")[0]
