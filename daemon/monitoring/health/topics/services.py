"""Finds the problems of a service, and their possible causes. Pure.

An `excused` problem is planned or not known to be over: it keeps a firing alert open, but starts none. A symptom is a
problem that a host has reported. `as_published` returns a service with the routes and ports that are in effect now,
which during a release may still be those of the previous version.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from daemon.monitoring.health.context import HealthContext
from daemon.monitoring.health.problems import Key, Problem, from_finding, from_symptom, host_causes
from daemon.monitoring.health.topics.addresses import HostAddresses, has_own_addresses, unserved_addresses
from daemon.monitoring.health.topics.detached_runs import detached_run_problems
from daemon.monitoring.health.topics.images import outdated_image_problems, with_failed_pull
from daemon.monitoring.health.topics.paths import service_path_problems
from daemon.monitoring.health.topics.requests import FAILURE_CAUSES, with_request_problems
from daemon.monitoring.health.topics.routes import backend_causes, route_problems, unserved_call_problems
from daemon.monitoring.health.topics.service_health import (
    ROLLED_BACK_MS_MAX,
    ServiceHealth,
    ServiceProblem,
    start_period_ms,
)
from daemon.monitoring.health.topics.taken_ports import has_clients, taken_port_problems
from daemon.monitoring.health.topics.volumes import volume_problems
from daemon.node.host import conditions
from daemon.state.releases import current_release, failed_release_and_rollback, previous_release, releases_of
from daemon.state.slots.dependencies import all_dependencies, waits_for
from daemon.state.slots.migrations import CANCELLED, is_cancelled, is_migration
from daemon.state.slots.primaries import primaries, why_without_primary
from daemon.state.tasks import constraints
from daemon.state.tasks.constraints import unfit_reason
from daemon.state.tasks.lifecycle import age_key, alive, assigned, ended, named_volumes, wanted
from daemon.state.tasks.services import is_scaled_to_zero, volume_of
from daemon.state.tasks.spec import spec_of
from daemon.state.tenants import advice_on
from daemon.state.transitions import as_published
from proto import objects_pb2 as objects
from proto.releases_pb2 import Release
from spec import alerts as names
from spec.formatting import names_text

START_MS_MAX = 300_000  # time for a new task to become ready, in addition to its start period
_HAS_FAILED = (objects.HEALTH_UNHEALTHY, objects.HEALTH_NOT_READY)  # NOT_READY means that the task was ready before
FIRST_LOAD_MS_MAX = 120_000  # time for the autoscaler to learn the load of new tasks
# A task that was stopped for its disk use counts as a problem for this long, even if a rollback replaces it at once.
DISK_STOP_MS_MIN = 60_000
_RELEASE_FAILURES = (names.RESTART_LOOP, names.ROLLOUT_STUCK, names.JOB_FAILED)  # a rollback of the app ends these


def service_problems(service: objects.Service, context: HealthContext) -> Iterator[Problem]:
    if service.removing:
        return
    yield from unserved_call_problems(service, context)
    if service.stopped:
        return
    health = _health_of(service, context)
    if stopped := health.disk_stop(DISK_STOP_MS_MIN):
        assert stopped.task is not None
        host = context.name_of(stopped.task.node_id)
        yield Problem(names.DISK_OVERUSE, service, stopped.message, stopped.advice, True, task=stopped.task, node=host)
    if service.spec.job.once:
        yield from detached_run_problems(health, context)
        return
    problems = list(_task_problems(health, context))
    problems += _absent_host_problems(health, context)
    problems += service_path_problems(health, context)
    problems += _serving_task_problems(health, context)
    problems += _role_problems(health, context)
    problems += route_problems(as_published(service), context) if health.wanted else ()
    problems += taken_port_problems(as_published(service), context) if health.wanted else ()
    problems += _autoscaling_problems(health)
    problems += list(_reported_problems(health, problems, context))
    yield from (
        replace(
            problem,
            outage=_is_outage(problem, service),
            ignored=problem.rule is None and problem.name in service.spec.alerts.ignored,
        )
        for problem in with_request_problems(service, problems, context)
    )
    if has_own_addresses(service.spec) and (
        unserved := list(unserved_addresses(service, context.shared(HostAddresses.of)))
    ):
        yield from from_finding(service, unserved[0], findings=unserved)
    if service.spec.alerts.outdated_image:
        yield from outdated_image_problems(service, context.images.get(service.meta.id))


def _is_outage(problem: Problem, service: objects.Service) -> bool:
    """Missing tasks make no request fail while another task is ready."""
    has_ready_tasks = problem.name == names.BELOW_REPLICAS and not problem.critical
    return bool(problem.kind.outage_s) and not has_ready_tasks and has_clients(as_published(service))


def _health_of(service: objects.Service, context: HealthContext) -> ServiceHealth:
    return ServiceHealth(service, context.store.table(objects.Task).by("service", service.meta.id), context.now_unix_ms)


def _dependencies(service: objects.Service, context: HealthContext) -> Iterator[ServiceHealth]:
    """Yields the health of each existing service in `depends_on`.

    Leaves out a `skipped` job: one whose version a rollback has restored without running it.
    """
    dependencies = (context.sibling(service, dependency.service) for dependency in all_dependencies(service))
    return (
        _health_of(dependency, context)
        for dependency in dependencies
        if dependency is not None and not dependency.skipped
    )


def _release_rollback(service: objects.Service, context: HealthContext) -> ServiceProblem | None:
    """Reports that the cluster has automatically rolled back the app's release.

    Only one service of the app gets this problem, so that there is only one alert.
    """
    if (releases := failed_release_and_rollback(context.store, service.meta.tenant, service.app)) is None:
        return None
    failed, current = releases
    name = service.meta.name
    if current.actor or context.now_unix_ms - current.meta.created_unix_ms > ROLLED_BACK_MS_MAX:
        return None
    if name != min(set(failed.changed).intersection(current.services) or current.services):
        return None
    message = f"its app was rolled back, since release {failed.number} failed: {failed.message}"
    advice = advice_on(service, f"see `fairway history {service.app}`, and deploy a corrected version")
    return ServiceProblem(message, advice, since_unix_ms=current.meta.created_unix_ms)


def _app_rollback_advice(service: objects.Service, context: HealthContext) -> str:
    """Returns advice to roll the app back if the service is part of a release that has recently failed, or else ""."""
    app = context.store.table(objects.App).unique("name", (service.meta.tenant, service.app)) or objects.App()
    release = current_release(context.store, app)
    if release.state != Release.STATE_FAILED or service.meta.name not in release.changed:
        return ""
    if context.now_unix_ms - release.meta.created_unix_ms > ROLLED_BACK_MS_MAX:
        return ""
    if (previous := previous_release(releases_of(context.store, app))) is None:
        return ""
    return advice_on(
        service,
        f"release {release.number} has failed: see `fairway logs {service.app}/{service.meta.name}`, "
        f"or return to release {previous.number} with `fairway rollback {service.app}`",
    )


def _task_problems(health: ServiceHealth, context: HealthContext) -> Iterator[Problem]:
    service = health.service
    service_id = health.service.meta.id
    is_down = health.is_down and not _is_dispensable(service, context)

    def problem(name: str, service_problem: ServiceProblem, critical: bool = is_down, **more: Any) -> Problem:
        service_problem = with_failed_pull(service_problem, service, context)
        node = context.name_of(service_problem.task.node_id) if service_problem.task is not None else ""
        result = Problem(
            name,
            service,
            service_problem.message,
            (name in _RELEASE_FAILURES and _app_rollback_advice(service, context)) or service_problem.advice,
            critical,
            task=service_problem.task,
            node=node,
            **more,
        )
        return replace(result, since_unix_ms=service_problem.since_unix_ms)

    if is_cancelled(service):
        yield problem(names.JOB_FAILED, ServiceProblem(CANCELLED, "deploy again, or roll the app back"), critical=False)
        return
    planned, causes = _external_causes(health, context) if health.unready or health.crashes else (False, [])
    if oom := health.oom_kill():
        yield problem(names.OOM_KILL, oom)
        causes += [(service_id, names.OOM_KILL)] if oom.task is health.crashes[-1] else []
    if loop := health.restart_loop():
        yield problem(names.RESTART_LOOP, _with_idle_dependency(loop, service, context), excused=planned, causes=causes)
        causes = [*causes, (service_id, names.RESTART_LOOP)]
    elif health.crashes:
        last_crash = health.last_crash() if (service_id, names.RESTART_LOOP) in context.firing else None
        yield problem(names.RESTART_LOOP, last_crash or ServiceProblem("", ""), excused=True)
    if shortfall := health.shortfall():
        starting = _is_starting(health, context)
        shortfall = _with_idle_dependency(shortfall, service, context)
        yield problem(names.BELOW_REPLICAS, shortfall, excused=planned or starting, starting=starting, causes=causes)
    elif has_clients(service) and (completion := health.completion()):
        yield problem(names.BELOW_REPLICAS, completion, critical=not health.ready)
    if blocked_version := _blocked_version_problem(health, context):
        yield blocked_version
    if stuck := health.stuck_rollout():
        is_in_progress = service.rollout.state == objects.Rollout.STATE_GOING
        yield problem(
            names.ROLLOUT_STUCK, stuck, causes=[*causes, (service_id, names.BELOW_REPLICAS)] if is_in_progress else []
        )
    if rollback := health.automatic_rollback() or _release_rollback(service, context):
        yield problem(names.ROLLED_BACK, rollback, critical=False)
    if overdue := health.overdue_run():
        yield problem(names.JOB_OVERDUE, overdue, excused=planned, causes=causes)
    if failed := health.failed_run():
        yield problem(names.JOB_FAILED, failed, causes=causes)
    elif service.runs and not service.runs[-1].outcome:  # whether it fails again is not known yet
        earlier_failure = health.failure_before_run()
        yield (
            problem(names.JOB_FAILED, earlier_failure, excused=not health.failed_during_run())
            if earlier_failure
            else Problem(names.JOB_FAILED, service, excused=True)
        )


def _is_dispensable(service: objects.Service, context: HealthContext) -> bool:
    """Returns whether the app can be up while the service is down.

    That is so for a migration job, and for a service that an unfinished release has added, or has given its first
    routes or ports.
    """
    transition = service.transition
    # `kept_generation` is the version from before the unfinished release, and 0 if the service did not exist then.
    is_new = transition.HasField("kept_generation") and not transition.kept_generation
    awaits_clients = has_clients(service) and not has_clients(as_published(service))
    return is_new or awaits_clients or is_migration(context.store, service)


def _with_idle_dependency(
    service_problem: ServiceProblem, service: objects.Service, context: HealthContext
) -> ServiceProblem:
    """Names a dependency that is stopped or scaled to 0 as the cause, since no problem is reported for it."""
    for dependency in _dependencies(service, context):
        if dependency.service.stopped:
            message = f"{service_problem.message}; it depends on {dependency.name}, which is stopped"
            return replace(
                service_problem, message=message, advice=advice_on(service, f"run `fairway start {dependency.name}`")
            )
        if is_scaled_to_zero(dependency.service):
            message = f"{service_problem.message}; it depends on {dependency.name}, which is scaled to 0"
            return replace(
                service_problem, message=message, advice=advice_on(service, f"run `fairway scale {dependency.name}=1`")
            )
    return service_problem


def _autoscaling_problems(health: ServiceHealth) -> Iterator[Problem]:
    service = health.service
    autoscaling = health.service.autoscaling
    is_load_unknown = service.spec.HasField("autoscale") and autoscaling.state == autoscaling.STATE_UNKNOWN
    if is_load_unknown and health.ready and health.now_unix_ms - autoscaling.looked_unix_ms >= FIRST_LOAD_MS_MAX:
        advice = advice_on(
            service, f"compare `x-fairway.autoscale` with what the tasks offer: `fairway show {health.name}`"
        )
        yield Problem(names.AUTOSCALE_FAILING, service, f"it is not scaled, since {autoscaling.message}", advice)


def _serving_task_problems(health: ServiceHealth, context: HealthContext) -> Iterator[Problem]:
    """Reports tasks that get traffic although their health check fails, or nobody can tell whether they run."""
    service = health.service
    ready = health.ready_tasks
    if failure := health.tolerated_failure():
        failure = _with_idle_dependency(failure, service, context)
        planned, causes = _external_causes(health, context)
        assert failure.task is not None
        critical = all(task.status.health == objects.HEALTH_UNHEALTHY for task in ready)
        host = context.name_of(failure.task.node_id)
        yield Problem(
            names.TASKS_UNHEALTHY,
            service,
            failure.message,
            failure.advice,
            critical,
            task=failure.task,
            node=host,
            excused=planned,
            causes=causes,
        )
    elif node_ids := sorted({task.node_id for task in ready} & context.without_runtime):
        hosts = names_text(sorted(map(context.name_of, node_ids)), "hosts")
        yield Problem(
            names.TASKS_UNHEALTHY,
            service,
            f"it is not known whether its tasks on {hosts} still run, since containerd does not answer there",
            "an admin of the cluster must repair containerd there",
            excused=context.any_planned(node_ids),
            causes=[(node_id, names.HOST_UNHEALTHY) for node_id in node_ids],
            node=context.name_of(node_ids[0]),
        )


def _role_problems(health: ServiceHealth, context: HealthContext) -> Iterator[Problem]:
    """Reports a service that refuses its clients, although tasks run, because it has no primary or several."""
    service = health.service
    if not (reason := why_without_primary(context.store, service)):
        return
    message = f"it refuses connections, since {reason}"
    advice = advice_on(service, f"see `fairway ps {health.name}` and `fairway logs {health.name}`")
    if len(primaries(context.store, service.meta.id)) > 1:
        yield Problem(names.SEVERAL_PRIMARIES, service, message, advice, critical=True)
    elif any(task.status.state == objects.TASK_STATE_RUNNING for task in health.tasks):
        starting = not health.ready and _is_starting(health, context)
        yield Problem(names.NO_PRIMARY, service, message, advice, critical=True, excused=starting, starting=starting)


def _absent_host_problems(health: ServiceHealth, context: HealthContext) -> Iterator[Problem]:
    """Reports a global service whose matching hosts are all down, out of service or removed.

    Such a service has no wanted task, so the usual count of missing tasks does not notice the outage.
    """
    service = health.service
    if service.spec.kind != objects.SERVICE_KIND_GLOBAL or any(map(wanted, health.tasks)):
        return
    service_constraints = constraints.parse_all(service.spec.constraints)
    away = filter(None, map(context.node, context.away))
    if hosts := [node for node in away if unfit_reason(service_constraints, service.meta.tenant, node) is None]:
        node_ids = [node.meta.id for node in hosts]
        host_names = names_text(sorted(node.meta.name for node in hosts), "hosts")
        yield Problem(
            names.BELOW_REPLICAS,
            service,
            f"it has no task, since it may run only on hosts that are down or out of service: {host_names}",
            "bring one of them back, or change the service's constraints",
            critical=True,
            excused=context.any_planned(node_ids),
            causes=host_causes(node_ids),
        )
    elif has_clients(service) and all(
        unfit_reason(service_constraints, service.meta.tenant, node) for node in context.store.table(objects.Node)
    ):
        reason = f"it has no task, since no host meets its constraints ({', '.join(service.spec.constraints)})"
        advice = "give a host the labels that it needs, or change the service's constraints"
        yield Problem(names.BELOW_REPLICAS, service, reason, advice, critical=True)


def _blocked_version_problem(health: ServiceHealth, context: HealthContext) -> Problem | None:
    """Reports a new version that waits for a dependency while the old version runs.

    The wait is excused unless the dependency has failed.
    """
    service = health.service
    # `retiring` means that the release removes the service, so there is no new version.
    if not health.ready or service.transition.retiring or not (reason := _dependency_wait(service, context)):
        return None
    healths = _dependencies(service, context)
    failed = [
        service_health.service
        for service_health in healths
        if service_health.failed_run()
        or is_cancelled(service_health.service)
        or (service_health.is_down and not _is_starting(service_health, context))
    ]
    return Problem(
        names.ROLLOUT_STUCK,
        service,
        f"its new version {reason}",
        advice_on(service, f"see `fairway ps {service.app}`"),
        excused=not failed,
        starting=not failed,
        causes=[(service.meta.id, name) for service in failed for name in (names.JOB_FAILED, names.BELOW_REPLICAS)],
    )


def _is_full(volume: objects.Volume, context: HealthContext) -> bool:
    return any(
        problem.name == names.VOLUME_FILLING and problem.critical for problem in volume_problems(volume, context)
    )


def _last_hosts(health: ServiceHealth) -> set[str]:
    """Returns the hosts on which the slots without a ready task last had a task."""
    slots = {task.slot for task in health.unready}
    placed = sorted((task for task in health.tasks if task.slot in slots and assigned(task)), key=age_key)
    return set({task.slot: task.node_id for task in placed}.values())


def _external_causes(health: ServiceHealth, context: HealthContext) -> tuple[bool, list[Key]]:
    """Returns whether a host involved is away on purpose, and the possible causes of the service's missing tasks.

    The causes are problems of those tasks' hosts and volumes, and of dependencies that are down.
    """
    store = context.store
    service = health.service
    hosts = _last_hosts(health)
    causes = [(service.meta.id, names.DISK_OVERUSE)]
    for task in (task for task in health.unready if task.status.state != objects.TASK_STATE_RUNNING):
        for name in named_volumes(spec_of(task)):
            if (volume := volume_of(store, service.meta.tenant, service.app, spec_of(task), name)) is not None:
                hosts.add(volume.node_id)
                causes.append((volume.meta.id, names.VOLUME_FAILING))
    for task in health.crashes[-1:]:
        for name in named_volumes(spec_of(task)):
            volume = volume_of(store, service.meta.tenant, service.app, spec_of(task), name)
            causes += [(volume.meta.id, names.VOLUME_READ_ONLY)] if volume is not None else []
            if volume is not None and _is_full(volume, context):
                causes.append((volume.meta.id, names.VOLUME_FILLING))
    for dependency_health in _dependencies(service, context):
        dependency = dependency_health.service
        if dependency_health.is_down:
            hosts |= _last_hosts(dependency_health)
            causes += [(dependency.meta.id, name) for name in (names.RESTART_LOOP, names.BELOW_REPLICAS)]
        elif not any(map(assigned, health.unready)):  # the service may be waiting for a migration job
            causes.append((dependency.meta.id, names.JOB_FAILED))
    broken_nodes = (
        node for node in filter(None, map(context.node, sorted(hosts))) if conditions.evicting_since_unix_ms(node)
    )
    for node in broken_nodes:
        causes.append((node.meta.id, names.PATH_FAILING if conditions.is_unreachable(node) else names.HOST_UNHEALTHY))
    return context.any_planned(hosts), [*host_causes(hosts), (service.meta.id, names.PLANNER_FAILING), *causes]


def _is_starting(health: ServiceHealth, context: HealthContext) -> bool:
    """Returns whether tasks are being replaced as in any deploy, and none has failed."""
    limit_ms = START_MS_MAX + start_period_ms(health.service.spec)

    def is_new(task: objects.Task) -> bool:
        return health.now_unix_ms - task.meta.created_unix_ms < limit_ms

    placed = [task for task in health.unready if assigned(task)]
    if any(task.attempt or task.status.health in _HAS_FAILED for task in health.unready):
        return False
    if placed:
        return all(alive(task) and is_new(task) for task in placed)
    # The new tasks have no host yet, and may be waiting for the old ones to stop.
    if stopping := [task for task in health.tasks if not wanted(task) and not ended(task)]:
        return any(health.now_unix_ms - task.meta.updated_unix_ms < limit_ms for task in stopping)
    return bool(_dependency_wait(health.service, context)) and all(map(is_new, health.unready))


def _dependency_wait(service: objects.Service, context: HealthContext) -> str | None:
    return waits_for(
        service, partial(context.sibling, service), partial(context.store.table(objects.Task).by, "service")
    )


def _reported_problems(
    health: ServiceHealth, known_problems: Sequence[Problem], context: HealthContext
) -> Iterator[Problem]:
    """Converts the symptoms that hosts have reported for the service into problems."""
    service = health.service
    rules = {rule.name: rule for rule in service.spec.alerts.rules}
    for node_id, symptom in context.symptoms.get(service.meta.id, ()):
        if context.is_down(node_id):
            continue
        task = context.store.get(objects.Task, symptom.task_id)
        if task is not None and (task.node_id, task.service_id) != (node_id, service.meta.id):
            continue
        problem = from_symptom(service, symptom, context.name_of(node_id), task=task)
        if (rule := rules.get(symptom.alert)) is not None:
            yield replace(problem, critical=bool(rule.severity), rule=rule, log_lines=symptom.log_lines)
        elif symptom.alert in (
            names.OOM_KILL,
            names.PORT_FAILING,
            names.LIMIT_REACHED,
            names.LOGS_LOST,
            names.LOGS_UNSENT,
            names.SPANS_LOST,
            names.WRONG_PROTOCOL,
        ):
            yield problem
        elif symptom.alert == names.ROUTE_FAILING and health.wanted:
            planned, causes = _external_causes(health, context)
            outages = [problem for problem in known_problems if health.is_down and problem.name == names.BELOW_REPLICAS]
            yield replace(
                problem,
                task=next((task for task in health.tasks if task.status.ready), None),
                excused=planned or any(problem.excused for problem in outages),
                causes=[
                    *causes,
                    *backend_causes(service, context),
                    *((service.meta.id, name) for name in FAILURE_CAUSES),
                    *(problem.key for problem in outages),
                ],
            )
