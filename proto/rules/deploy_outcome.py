"""Defines when a deploy's new tasks count as started or as failed. The command line and the leader share it. Pure."""

from __future__ import annotations

from proto.objects_pb2 import HEALTH_HEALTHY, ServiceSpec, Task

TRIES_MAX = 3  # these tries take about two seconds, including the restart delays
TRIES_WITH_DEPENDENCIES_MAX = 6  # for a task that depends on other services; about 15 seconds
# How long a new task must stay ready:
ANSWERING_S = 1.0  # for a task whose TCP ports accept connections
RUNNING_S = 3.0  # for a task that is only known to be running
FAILED_BEFORE_S = 5.0  # for a task that has failed before


def tries_max(spec: ServiceSpec, unhealthy: bool = False) -> int:
    """Returns after how many consecutive failures of a task a deploy stops waiting for it.

    A task with dependencies gets more tries, because they may still be starting, like a database without a health
    check. An unhealthy task gets fewer, because its health check has already retried.
    """
    tries = TRIES_WITH_DEPENDENCIES_MAX if spec.depends_on else TRIES_MAX
    return tries // TRIES_MAX if unhealthy else tries


def settle_s(task: Task, spec: ServiceSpec) -> float:
    """Returns how long a new task must stay ready before it counts as started."""
    if task.status.health == HEALTH_HEALTHY:
        return 0.0
    if task.attempt:
        return FAILED_BEFORE_S
    return ANSWERING_S if any(port.protocol == "tcp" for port in spec.ports) else RUNNING_S
