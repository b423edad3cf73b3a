"""Tells whether a task is known to have no processes left."""

from __future__ import annotations

from proto.objects_pb2 import TASK_STATE_EXITED, TASK_STATE_FAILED, Task


def may_still_run(task: Task) -> bool:
    """Returns whether the task may have processes. A task that was lost with its host may.

    A task has an address until its host has cleaned it up, or has been removed from the cluster. It is `fenced` once
    the lease on its volumes has run out, which kills it.
    """
    return bool(task.address) and not task.fenced and task.status.state not in (TASK_STATE_EXITED, TASK_STATE_FAILED)
