"""Finds the migrations at work, which no deploy, rotation or drain cuts short. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from daemon.state.draft import Draft
from daemon.state.services import is_job
from daemon.state.task_spec import spec_of
from daemon.state.tasks import alive, assigned
from proto.objects_pb2 import TASK_STATE_RUNNING, RestartPolicy, Service, Task

START_MS_MAX = 30_000  # without progress; a task that cannot start holds up nothing


def is_migration(draft: Draft, service: Service) -> bool:
    """Returns whether another service waits for this one to complete."""
    return bool(draft.store.table(Service).grouped(_awaited, (service.meta.tenant, service.app, service.meta.name)))


def is_migrating(draft: Draft, task: Task) -> bool:
    """Returns whether the task is a migration's, may have begun, and is to end by itself."""
    if not (alive(task) and assigned(task)):
        return False
    if spec_of(task).restart.condition == RestartPolicy.CONDITION_ANY and not is_job(spec_of(task)):
        return False
    if not is_migration(draft, draft.get(Service, task.service_id) or Service()):
        return False
    until_unix_ms = task.meta.updated_unix_ms + START_MS_MAX
    if may_start := task.status.state < TASK_STATE_RUNNING and draft.now_unix_ms < until_unix_ms:
        draft.wake_at(until_unix_ms)
    return may_start or task.status.state >= TASK_STATE_RUNNING


def earlier_migration(draft: Draft, service: Service, tasks: Iterable[Task]) -> Task | None:
    """Returns a task of an earlier version that must end before the service's present version starts."""
    return next((each for each in tasks if each.generation != service.generation and is_migrating(draft, each)), None)


def _awaited(service: Service) -> list[tuple[str, str, str]]:
    names = (each.service for each in service.spec.depends_on if each.condition == each.CONDITION_COMPLETED)
    return [(service.meta.tenant, service.app, name) for name in names]
