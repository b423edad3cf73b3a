"""Decides which services wait for others before a new version's first task starts (Compose's depends_on). Pure.

A dependency must have succeeded in its own current version: if a deploy changes a migration and the web service that
depends on it, the new web service waits for the new migration, and the old one keeps running meanwhile.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial

from daemon.state.draft import Draft
from daemon.state.migrations import earlier_migration, is_cancelled, migration_wait
from daemon.state.services import is_global, is_job
from daemon.state.task_spec import spec_of
from daemon.state.tasks import assigned, done_well, ended, kept, serving, succeeded, wanted
from proto import objects_pb2 as objects
from proto.rules.primary import has_primary_probe, is_ready_for_clients

STARTED_STATES = (objects.TASK_STATE_RUNNING, objects.TASK_STATE_EXITED)

FindService = Callable[[str], objects.Service | None]
TasksOf = Callable[[str], Sequence[objects.Task]]


def sibling(draft: Draft, service: objects.Service, name: str) -> objects.Service | None:
    stored = draft.store.table(objects.Service).unique("name", (service.meta.tenant, service.app, name))
    return draft.get(objects.Service, stored.meta.id) if stored is not None else None


def dependency_wait(draft: Draft, service: objects.Service) -> str | None:
    """Returns a message naming what the service's current version waits for, or None."""
    if (task := earlier_migration(draft, service)) is not None:
        return migration_wait(task)
    if waiting := waits_for(service, partial(sibling, draft, service), draft.tasks_of):
        return waiting
    for other in filter(None, (sibling(draft, service, name) for name in service.transition.predecessors)):
        starts_no_task = other.removing or is_job(other.spec)
        if not (starts_no_task and all(map(ended, draft.tasks_of(other.meta.id)))):
            return f"waits until service {other.meta.name} has stopped"
    return None


def all_dependencies(service: objects.Service) -> list[objects.Dependency]:
    return [*service.spec.depends_on, *service.transition.depends_on]


def migrations_of(services: Mapping[str, objects.Service]) -> set[str]:
    """Returns the names of those of an app's services for whose completion another one waits."""
    dependencies = (dependency for service in services.values() for dependency in service.spec.depends_on)
    return {
        dependency.service for dependency in dependencies if dependency.condition == dependency.CONDITION_COMPLETED
    } & services.keys()


def has_completed(service: objects.Service, tasks: Sequence[objects.Task]) -> bool:
    """Returns whether the service's current version has run to its end."""
    if is_job(service.spec):
        fresh = (run for run in service.runs if run.generation == service.generation)
        return any(run.outcome == objects.JobRun.OUTCOME_SUCCEEDED for run in fresh)
    # A service that runs again and again has completed once one of its past runs has.
    whole = (task for task in tasks if not task.interrupted)
    slots = {task.slot for task in whole if succeeded(task) and task.generation == service.generation}
    return len(slots) >= max(service.spec.replicas, 1) and not is_cancelled(service)


def unfinished_migrations(services: Mapping[str, objects.Service], tasks_of: TasksOf) -> set[str]:
    """Returns the names of an app's migrations that have yet to work."""

    def is_due(service: objects.Service) -> bool:
        tasks = tasks_of(service.meta.id)
        is_idle = service.skipped or service.spec.HasField("schedule") or _is_switched_off(service, tasks)
        return not (is_idle or has_completed(service, tasks))

    return {name for name in migrations_of(services) if is_due(services[name])}


def is_awaited(name: str, specs: Iterable[objects.ServiceSpec]) -> bool:
    """Returns whether one of the specs waits for the service of this name to complete."""
    completed = objects.Dependency.CONDITION_COMPLETED
    return any(
        (dependency.service, dependency.condition) == (name, completed)
        for spec in specs
        for dependency in spec.depends_on
    )


def started_generations(service: objects.Service, tasks: Iterable[objects.Task]) -> frozenset[int]:
    """Returns the generations of which a task has been assigned a host. Replacements of these wait for no
    dependency; a generation that never began waits like the current one. After a stop, the current one begins anew."""
    anew = service.generation if service.stopped_generation else 0
    started = {task.generation for task in tasks if assigned(task) and (wanted(task) or task.generation != anew)}
    if is_job(service.spec) and service.transition.kept_generation:
        started.add(service.transition.kept_generation)
    return frozenset(started)


def waits_for(service: objects.Service, find: FindService, tasks_of: TasksOf) -> str | None:
    """Returns which service the current version waits for, as a message; None if its tasks may be scheduled.

    `find` gives a service of the same app by name, `tasks_of` the tasks of a service id. A version that has had a
    task on a host is never held back again: when a dependency fails later, its dependents stay up. Only a stop
    of the service makes it wait again.
    """
    if not (dependencies := all_dependencies(service)):
        return None
    there = [task for task in tasks_of(service.meta.id) if assigned(task)]
    is_approved = any(task.generation == service.generation for task in there) or (
        bool(there) and not _is_from_deploy(service)
    )
    if is_approved and (not service.stopped_generation or any(map(wanted, there))):
        return None
    if service.transition.retiring and not is_approved:
        return None if is_job(service.spec) else "is not started, since the app no longer has this service"
    for dependency in _through_migrations(service, find) if is_approved else dependencies:
        other = find(dependency.service)
        if other is None or other.removing or other.skipped:
            continue  # nothing to wait for
        tasks = tasks_of(other.meta.id)
        is_left_out = _is_switched_off if dependency.condition == dependency.CONDITION_COMPLETED else _is_inactive
        if (there and is_left_out(other, tasks)) or (_is_rollback(service) and _is_outdated(dependency, other, tasks)):
            continue
        if is_approved and _is_up(tasks):
            continue
        if reason := _reason(service, dependency, other, tasks):
            return reason
    return None


def _through_migrations(service: objects.Service, find: FindService) -> list[objects.Dependency]:
    """Returns the dependencies for a start after a stop. A migration does not run again, so its own take its place."""
    found = []
    waiting = [*service.spec.depends_on]
    seen = {service.meta.name}
    while waiting:
        dependency = waiting.pop(0)
        if dependency.condition != objects.Dependency.CONDITION_COMPLETED:
            found.append(dependency)
        elif dependency.service not in seen:
            seen.add(dependency.service)
            waiting += (find(dependency.service) or objects.Service()).spec.depends_on
    return found


def _is_up(tasks: Sequence[objects.Task]) -> bool:
    """Returns whether a version that has run before may start again. Any version of the dependency will do for it."""
    is_ready = (serving(task) and is_ready_for_clients(task.status, spec_of(task)) for task in tasks)
    return any(is_ready) or any(wanted(task) and done_well(task) for task in tasks)


def _is_from_deploy(service: objects.Service) -> bool:
    """Returns whether a deploy made the current version, not a restart or rollback, which affect no other service."""
    rollout = service.rollout
    if is_job(service.spec) or rollout.generation != service.generation:
        return True
    return not rollout.released and not rollout.back_to


def _is_rollback(service: objects.Service) -> bool:
    return bool(service.rollout.back_to) and service.rollout.generation == service.generation


def _is_outdated(dependency: objects.Dependency, other: objects.Service, tasks: Sequence[objects.Task]) -> bool:
    """Returns whether the condition was written for another kind of service: a server never completes, and what has
    completed never becomes healthy."""
    if dependency.condition == objects.Dependency.CONDITION_COMPLETED:
        return not is_job(other.spec) and other.spec.restart.condition == objects.RestartPolicy.CONDITION_ANY
    return any(succeeded(task) and task.generation == other.generation for task in tasks)


def _is_inactive(other: objects.Service, tasks: Sequence[objects.Task]) -> bool:
    """Returns whether the dependency is stopped, scaled to zero, fits no host or is disconnected. A service that
    already runs without it may be updated without it."""
    if other.stopped or (any(map(kept, tasks)) and all(kept(task) for task in tasks if wanted(task))):
        return True
    if is_global(other.spec):
        return not is_job(other.spec) and not any(wanted(task) for task in tasks)
    return other.spec.replicas == 0


def _is_switched_off(migration: objects.Service, tasks: Sequence[objects.Task]) -> bool:
    """Returns whether a migration is meant to have no task. One that was only stopped or cut off is still due."""
    is_halted = migration.stopped or is_cancelled(migration) or any(map(kept, tasks))
    return not is_halted and _is_inactive(migration, tasks)


def _reason(
    service: objects.Service, dependency: objects.Dependency, other: objects.Service, tasks: Sequence[objects.Task]
) -> str:
    """Returns why the service waits for this dependency; empty if the condition is met."""
    current = [task for task in tasks if wanted(task) and task.generation == other.generation]
    failed = ""
    if dependency.condition == objects.Dependency.CONDITION_COMPLETED:
        done = has_completed(other, tasks)
        state = "completed"
        fresh = [run for run in other.runs if run.generation == other.generation]
        if fresh and fresh[-1].outcome == objects.JobRun.OUTCOME_FAILED:
            failed = f", which has failed: {fresh[-1].message}"
        elif is_cancelled(other):
            failed = ", which was cancelled"
    elif dependency.condition == objects.Dependency.CONDITION_HEALTHY:
        # An update takes the primary last, so that may still be of the version before.
        has_primary = any(serving(task) and is_ready_for_clients(task.status, spec_of(task)) for task in tasks)
        done = has_primary and any(map(serving, current))
        state = "healthy" + ", with a primary" * has_primary_probe(other.spec)
    else:
        done = any(task.status.state in STARTED_STATES for task in current)
        state = "started"
    if (
        other.rollout.back_to
        and not other.rollout.of_app
        and other.rollout.generation == other.generation
        and other.deployed >= service.deployed > 0
    ):
        done = False
        failed = ", whose new version was rolled back"
    if done:
        return ""
    zero = " (it has 0 replicas)" if other.spec.replicas == 0 and not is_global(other.spec) else ""
    zero = " (it is stopped)" if other.stopped else zero
    return f"waits until service {dependency.service} is {state}{zero}{failed}"
