"""Computes the task weights of services that are balanced by load, from what hosts measure. Pure.

A task's share falls as its load rises above the service's average. Weights take few distinct values (`STEPS`), and
change only when the load clearly calls for another, so that a steady load writes nothing.
"""

from __future__ import annotations

from collections.abc import Mapping

from daemon.state.draft import Draft
from proto import objects_pb2 as objects
from proto.host_pb2 import TaskLoad
from proto.process.fault_boundary import NO_BOUNDARY, FaultBoundary
from raft.store import Store

STEPS = (1, 2, 3, 4, 6, 8, 11, 16, 23, 32)  # each about 1.4 times the one before
AVERAGE = 8
HYSTERESIS = 1.3  # a weight changes only if the target differs from it by more than this factor
CHANGES_MAX = 500  # tasks in one transaction
CONNECTIONS_BASE = 2.0  # added to each load, as is the next constant, so that small differences hardly count
CPU_MILLIS_BASE = 50.0


def is_weighed(service: objects.Service) -> bool:
    return service.spec.balance.policy == objects.BALANCE_POLICY_LEAST_LOADED


def plan_weights(draft: Draft, loads: Mapping[str, TaskLoad], boundary: FaultBoundary = NO_BOUNDARY) -> None:
    """Updates the task weights that have changed. `loads` holds the fresh loads by task id."""
    for service in draft.store.table(objects.Service).where(is_weighed):
        for task, weight in boundary.run(service.meta.id, _new_weights, draft.store, service, loads) or ():
            if draft.change_count >= CHANGES_MAX:
                return
            updated_task = draft.edit(task)
            updated_task.status.balance_weight = weight


def _new_weights(
    store: Store, service: objects.Service, loads: Mapping[str, TaskLoad]
) -> list[tuple[objects.Task, int]]:
    service_tasks = store.table(objects.Task).by("service", service.meta.id)
    tasks = [task for task in service_tasks if task.status.state == objects.TASK_STATE_RUNNING]
    target_weights = weights({task.meta.id: _load(loads.get(task.meta.id), service) for task in tasks}, _base(service))
    new_weights = ((task, step(target_weights[task.meta.id], task.status.balance_weight)) for task in tasks)
    return [(task, weight) for task, weight in new_weights if weight != task.status.balance_weight]


def weights(loads: Mapping[str, float | None], base: float) -> dict[str, float]:
    """Returns the target weights: AVERAGE for an average or unknown (None) load, about half for twice the load."""
    known_loads = [load for load in loads.values() if load is not None]
    average = sum(known_loads) / len(known_loads) if known_loads else 0.0
    return {
        task_id: AVERAGE * (average + base) / ((average if load is None else load) + base)
        for task_id, load in loads.items()
    }


def step(target: float, current: int) -> int:
    """Returns the step nearest to `target`, or `current` if that is set and near enough."""
    if current and current / HYSTERESIS < target < current * HYSTERESIS:
        return current
    return min(STEPS, key=lambda step: max(step / target, target / step))


def _load(load: TaskLoad | None, service: objects.Service) -> float | None:
    if load is None:
        return None
    by_cpu = service.spec.balance.load == objects.LOAD_MEASURE_CPU
    return float(load.cpu_millis if by_cpu else load.connections)


def _base(service: objects.Service) -> float:
    return CPU_MILLIS_BASE if service.spec.balance.load == objects.LOAD_MEASURE_CPU else CONNECTIONS_BASE
