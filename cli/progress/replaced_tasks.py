"""Waits until no task can serve the data that a restore or a rename has replaced."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial

from cli.printing import output
from cli.progress.waiting import Wait, waiting
from cli.timeouts import Timeout
from connection.cluster import Cluster
from connection.failure import EXIT_FAILED, CommandFailed
from proto.control_pb2 import ListTasksReply, ListTasksRequest
from proto.objects_pb2 import NODE_STATE_READY, Node
from proto.rules.task_ends import may_still_run

_STOPPING = "tasks with the replaced data are still stopping."


def wait_for_replaced_tasks(cluster: Cluster, operation: str, task_ids: Iterable[str], timeout: Timeout) -> None:
    """Raises CommandFailed at the timeout. A host that does not answer may still run its tasks, so they count too."""
    with waiting(cluster, operation, timeout, _STOPPING.capitalize()) as wait:
        for task_id in task_ids:
            _wait_for_task(wait, operation, task_id)


def _wait_for_task(wait: Wait, operation: str, task_id: str) -> None:
    has_warned = False
    for listing in wait.poll(partial(_listing, wait.cluster, operation, task_id)):
        task = next((task for task in listing.tasks if task.meta.id == task_id), None)
        if task is None or not may_still_run(task):
            return
        node = next((node for node in listing.nodes if node.meta.id == task.node_id), Node())
        host = node.meta.name or "its host"
        wait.unfinished = _STOPPING
        if node.state != NODE_STATE_READY:
            wait.unfinished = (
                f"{host} does not answer, and {task.app}/{task.meta.name} may still serve the replaced data there. "
                "It is stopped when that host returns; new tasks get the new data"
            )
            if not has_warned:
                output.warn(wait.unfinished)
                has_warned = True


def _listing(cluster: Cluster, operation: str, task_id: str) -> ListTasksReply:
    try:
        listing: ListTasksReply = cluster.read(operation).ListTasks(ListTasksRequest(service=task_id, all=True))
    except CommandFailed as failure:
        if failure.exit_code != EXIT_FAILED:
            raise
        return ListTasksReply()  # its record has been deleted
    return listing
