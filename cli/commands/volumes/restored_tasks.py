"""Waits until the tasks of a restored volume serve its data."""

from __future__ import annotations

import contextlib
import time
from functools import partial

from cli.commands.inspect import fetch
from cli.printing import output
from cli.printing.jobs import JOB_KINDS
from cli.progress.serving import check_serving
from cli.progress.stages import ended
from cli.progress.tasks import WaitedTooLong
from cli.progress.waiting import Wait
from connection.cluster import Cluster
from connection.failure import CommandFailed
from proto.control_pb2 import ListTasksRequest
from proto.objects_pb2 import DESIRED_STATE_RUNNING, HEALTH_UNHEALTHY, Mount, Task, Volume
from spec.volumes.live import binds

START_SECONDS_MAX = 300.0


def wait_until_served(cluster: Cluster, operation: str, volume_id: str, deadline_s: float) -> None:
    """Returns when the volume's tasks are ready. `deadline_s` is a time of `time.monotonic`.

    The data are back in any case, so a task that fails or takes too long gets only a warning.
    """
    wait = Wait(cluster, min(deadline_s, time.monotonic() + START_SECONDS_MAX))
    users: list[Task] = []
    # A caller may be allowed to restore a volume, and not to list its tasks.
    with contextlib.suppress(WaitedTooLong, CommandFailed):
        (volume,) = wait.ask(partial(fetch, cluster, "volume", volume_id)).volumes
        others = (other for other in wait.ask(partial(fetch, cluster, "volume", "")).volumes if other.problem)
        unusable = [other for other in others if other.meta.id != volume_id]  # their tasks may wait for ever
        for listing in wait.poll(lambda: cluster.read(operation).ListTasks(ListTasksRequest(app=volume.app))):
            users = [task for task in listing.tasks if _should_serve(task, volume)]
            awaited = (task for task in users if not any(_should_serve(task, other) for other in unusable))
            if all(task.status.ready or _has_failed(task) for task in awaited):
                break
        for app in sorted({task.app for task in users if task.status.ready}):
            check_serving(cluster, app)  # returns once the hosts send them connections
    for name in sorted({f"{task.app}/{task.service}" for task in users if not task.status.ready}):
        output.warn(f"{name} is not ready on the restored data; see: fairway why {name}")


def _should_serve(task: Task, volume: Volume) -> bool:
    names = {mount.source for mount in task.spec.container.mounts if mount.kind == Mount.KIND_VOLUME}
    mounts_it = (
        volume.anonymous.task_id == task.meta.id
        or volume.meta.id in task.spec.external_volumes.values()
        or (task.app == volume.app and (volume.meta.name in names or binds(task.spec.container, volume.live_path)))
    )
    return mounts_it and task.desired == DESIRED_STATE_RUNNING and not _runs_once(task)


def _runs_once(task: Task) -> bool:
    return task.spec.kind in JOB_KINDS or (ended(task) and not task.status.exit_code)


def _has_failed(task: Task) -> bool:
    return ended(task) or task.attempt > 0 or task.status.health == HEALTH_UNHEALTHY
