"""Says when new tasks count as started or as failed, for the command line and the leader alike. Pure."""

from __future__ import annotations

from proto.objects_pb2 import HEALTH_HEALTHY, ServiceSpec, Task

TRIES_MAX = 3  # with the waits between them some two seconds
TRIES_WITH_OTHERS_MAX = 6  # some 15 seconds
ANSWERING_S = 1.0  # its ports answer
RUNNING_S = 3.0  # all that is known is that it runs
FAILED_BEFORE_S = 5.0  # this is not its first try


def tries_max(spec: ServiceSpec, unhealthy: bool = False) -> int:
    """How often in a row a task may fail before nobody waits for it: more often where what it needs may only be
    starting, such as a database without a health check. A health check has tried several times by itself."""
    tries = TRIES_WITH_OTHERS_MAX if spec.depends_on else TRIES_MAX
    return tries // TRIES_MAX if unhealthy else tries


def settle_s(task: Task, spec: ServiceSpec) -> float:
    """How long a new task must stay ready."""
    if task.status.health == HEALTH_HEALTHY:
        return 0.0
    if task.attempt:
        return FAILED_BEFORE_S
    return ANSWERING_S if any(port.protocol == "tcp" for port in spec.ports) else RUNNING_S
