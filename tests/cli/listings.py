"""Services, tasks and listings as the server reports them."""

from __future__ import annotations

from proto import control_pb2, objects_pb2

RUNNING, FAILED = objects_pb2.TASK_STATE_RUNNING, objects_pb2.TASK_STATE_FAILED
PENDING, EXITED, LOST = (
    objects_pb2.TASK_STATE_PENDING,
    objects_pb2.TASK_STATE_EXITED,
    objects_pb2.TASK_STATE_LOST,
)


def service(name: str, replicas: int, generation: int = 1, **fields: object) -> objects_pb2.Service:
    made = objects_pb2.Service(app="shop", generation=generation, **fields)  # type: ignore[arg-type]
    made.meta.id, made.meta.name, made.spec.replicas = f"id-{name}", name, replicas
    return made


def task(
    name: str,
    slot: int,
    state: objects_pb2.TaskState.ValueType = RUNNING,
    ready: bool = False,
    generation: int = 1,
    **status: object,
) -> objects_pb2.Task:
    made = objects_pb2.Task(app="shop", service=name, service_id=f"id-{name}", slot=slot, generation=generation)
    made.meta.id, made.meta.name, made.node_id = f"{name}{slot}-{generation}-{state}", f"{name}.{slot}", "n1"
    made.status.CopyFrom(objects_pb2.TaskStatus(state=state, ready=ready, **status))  # type: ignore[arg-type]
    return made


def listing(services: list[objects_pb2.Service], tasks: list[objects_pb2.Task]) -> control_pb2.ListTasksReply:
    return control_pb2.ListTasksReply(services=services, tasks=tasks)


def never_restarted(made: objects_pb2.Task) -> objects_pb2.Task:
    made.spec.restart.condition = objects_pb2.RestartPolicy.CONDITION_NONE
    return made
