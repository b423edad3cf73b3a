"""Reads the role of a task whose service has a `primary` probe, for the daemon and its clients alike.

The probe tells which task of a service is the primary, as in a replicated database. The others are standbys.
"""

from __future__ import annotations

from proto.objects_pb2 import TASK_STATE_RUNNING, ServiceSpec, Task, TaskStatus

PRIMARY = "primary"
STANDBY = "standby"


def has_primary_probe(spec: ServiceSpec) -> bool:
    return spec.container.probes.HasField("primary")


def is_primary(task: Task) -> bool:
    """Returns whether the task runs and passes the probe.

    The state matters because a task on a host that is down keeps its last probe result.
    """
    return task.status.primary and task.status.state == TASK_STATE_RUNNING


def is_ready_for_clients(status: TaskStatus, spec: ServiceSpec) -> bool:
    """Returns whether a task is ready, and is no standby."""
    return status.ready and (status.primary or not has_primary_probe(spec))


def role_of(task: Task, spec: ServiceSpec) -> str:
    """Returns PRIMARY, STANDBY for any other ready task that has the probe in its `spec`, or ""."""
    return PRIMARY if is_primary(task) else STANDBY if task.status.ready and has_primary_probe(spec) else ""
