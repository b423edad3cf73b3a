"""Takes the steps of a release that follow the start of its services. Pure.

First comes the *switch*, in which routes, ports and jobs pass to the new services. Then the *retiring* services, which
the release does not have, are removed. Until then, a service's `transition` holds the routes, ports and version that it
has *kept* from the previous release. `unstarted` has the new or updated services that cannot take over yet.
A *migration* is a job that other services wait for, such as one that changes a database's schema.
"""

from __future__ import annotations

from collections.abc import Mapping, MutableSequence, Sequence, Set
from functools import partial

from daemon.leader.orchestration.services.job_runs import has_timely_run
from daemon.state.allocator import HostPort, host_port
from daemon.state.draft import Draft
from daemon.state.releases import current_release, key_of, services_of
from daemon.state.slots.dependencies import sibling, unfinished_migrations, waits_for
from daemon.state.slots.migrations import dependent_migration, is_migrating
from daemon.state.tasks.lifecycle import age_key, assigned, ended, pending, succeeded
from daemon.state.transitions import drop_empty_transition, drop_previous_job_version, in_transition
from daemon.workloads.commands.services import mark_removing
from daemon.workloads.deploy.switch import awaited_by_routes, kept_mesh_targets
from daemon.workloads.releases.outcome import unstarted_services
from proto.objects_pb2 import App, Node, PortSpec, Service, Task
from proto.releases_pb2 import Release

SWITCH_MS = 2_000  # time for the hosts to apply a switch, before the tasks behind the old routes and ports stop
NO_ROOM_MS = 2_000  # how long a new task must be pending before retiring services are removed to free capacity


def plan_steps(draft: Draft, app_id: str) -> None:
    if (app := draft.store.get(App, app_id)) is None:
        return
    services = services_of(draft.store, app)
    transitioning = [*filter(in_transition, draft.store.table(Service).by("app", key_of(app)))]
    if not transitioning:
        draft.edit(app).ClearField("starting")
        return
    release = current_release(draft.store, app)
    unstarted = unstarted_services(draft, app, release)
    _switch(draft, services, [*map(draft.edit, transitioning)], unstarted)
    retiring = [
        service for service in transitioning if service.transition.retiring and not _is_needed_by_run(draft, service)
    ]
    if release.state in (Release.STATE_DONE, Release.STATE_UNFINISHED) and not unstarted:
        mark_removing(draft, [service for service in retiring if _can_remove_now(draft, service, release)])
    elif retiring:
        waiting = [services[name] for name in sorted(unstarted & services.keys())]
        _remove_early(draft, _blocking_services(draft, retiring, waiting), transitioning)


def _remove_early(draft: Draft, leaving_services: Sequence[Service], transitioning: Sequence[Service]) -> None:
    """Removes services before the release has succeeded. Their routes and ports switch now, rather than disappear."""
    has_routes = any(service.transition.kept_http.routes for service in leaving_services)
    leaving_names = {service.meta.name for service in leaving_services}
    has_routes |= any(leaving_names & kept_mesh_targets(service) for service in transitioning)
    freed_ports = {host_port(port) for service in leaving_services for port in service.transition.kept_ports}
    for service in map(draft.edit, transitioning):
        _drop_ports(service.transition.awaited_ports, freed_ports)
        if has_routes:
            service.transition.ClearField("kept_http")
        drop_empty_transition(service)
    mark_removing(draft, leaving_services)


def _drop_ports(ports: MutableSequence[PortSpec], dropped: Set[HostPort]) -> None:
    for index in reversed(range(len(ports))):
        if host_port(ports[index]) in dropped:
            del ports[index]


def _switch(
    draft: Draft, services: Mapping[str, Service], transitioning: Sequence[Service], unstarted: Set[str]
) -> None:
    all_exist = unstarted <= services.keys()  # else an operator has removed a service that was to take over
    routes_wait = not all_exist or awaited_by_routes(services.values(), unstarted)
    migrations_wait = unfinished_migrations(services, draft.tasks_of)
    started = [
        service for service in transitioning if service.meta.name not in unstarted and not service.transition.retiring
    ]
    switched_ports = {host_port(port) for service in started for port in service.transition.awaited_ports}
    for service in started:
        transition = service.transition
        transition.ClearField("awaited_ports")
        transition.ClearField("depends_on")
        transition.predecessors[:] = [name for name in transition.predecessors if sibling(draft, service, name)]
    for service in transitioning:
        transition = service.transition
        _drop_ports(transition.kept_ports, switched_ports)
        if not routes_wait:
            transition.ClearField("kept_http")
        if not (unstarted if service.spec.HasField("schedule") else migrations_wait or transition.retiring):
            drop_previous_job_version(service)
        drop_empty_transition(service)


def _is_needed_by_run(draft: Draft, service: Service) -> bool:
    """Returns whether removing the service would interrupt a migration, or a scheduled run that is not yet overdue."""
    tasks = draft.tasks_of(service.meta.id)
    if service.spec.HasField("schedule"):
        return has_timely_run(service, draft.now_unix_ms) and any(assigned(task) and not ended(task) for task in tasks)
    return any(is_migrating(draft, task) for task in tasks) or dependent_migration(draft, service) is not None


def _can_remove_now(draft: Draft, service: Service, release: Release) -> bool:
    """Returns whether a retiring service can be removed now.

    A migration that failed before a rollback is marked `skipped`, and stays until the next deploy so that its log can
    be read.
    """
    if service.skipped and release.back_to:
        return all(map(succeeded, sorted(draft.tasks_of(service.meta.id), key=age_key)[-1:]))
    if service.spec.http.routes or service.spec.ports:
        switched_unix_ms = service.meta.updated_unix_ms if draft.edit(service) == service else draft.now_unix_ms
        if 0 <= draft.now_unix_ms - switched_unix_ms < SWITCH_MS:
            draft.wake_at(switched_unix_ms + SWITCH_MS)
            return False
    return True


def _blocking_services(draft: Draft, retiring: Sequence[Service], unstarted: Sequence[Service]) -> list[Service]:
    """Returns the retiring services that must end before a new one can start."""
    startable = [service for service in unstarted if service.image_digest and not service.stopped]
    startable = [
        service for service in startable if not waits_for(service, partial(sibling, draft, service), draft.tasks_of)
    ]
    names = {name for service in startable for name in service.transition.predecessors}
    if predecessors := [service for service in retiring if service.meta.name in names]:
        return predecessors
    tasks = (task for service in startable for task in draft.tasks_of(service.meta.id) if pending(task))
    stuck_tasks = [
        task for task in tasks if not task.attempt and draft.now_unix_ms - task.meta.updated_unix_ms >= NO_ROOM_MS
    ]
    if stuck_tasks and _placed_count(draft, stuck_tasks, retiring) > (
        placed_count := _placed_count(draft, stuck_tasks, [])
    ):
        single_service_options = (
            [service] for service in retiring if _placed_count(draft, stuck_tasks, [service]) > placed_count
        )
        return next(single_service_options, list(retiring))
    return []


def _placed_count(draft: Draft, tasks: Sequence[Task], without: Sequence[Service]) -> int:
    """Returns how many of these pending tasks would get a host without those services."""
    from daemon.leader.orchestration.placement.queue import place_pending  # only a leader loads NumPy

    scratch_draft = draft.scratch()
    for service in without:
        for task in scratch_draft.tasks_of(service.meta.id):
            scratch_draft.delete(task)
    place_pending(scratch_draft, draft.store.table(Node).by_id())
    return sum(assigned(scratch_draft.get(Task, task.meta.id) or task) for task in tasks)
