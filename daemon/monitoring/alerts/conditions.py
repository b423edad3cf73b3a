"""Derives the problems of one stored object from the findings of `doctor` and the hosts' reports. Pure.

This module adds what `doctor` ignores: whether a problem is planned, and which other problem explains it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any

from daemon.monitoring.alerts.problems import Key, Problem
from daemon.monitoring.doctor.findings import cluster as doctor
from daemon.monitoring.doctor.findings.addresses import address_failures
from daemon.monitoring.doctor.findings.certificates import certificate_expiry
from daemon.monitoring.doctor.findings.faults import fault_finding
from daemon.monitoring.doctor.findings.maintenance import stuck_maintenance
from daemon.monitoring.doctor.findings.regions import region_finding
from daemon.monitoring.doctor.findings.route_ca import route_ca_expiry
from daemon.monitoring.doctor.findings.services import ServiceHealth, ServiceProblem, start_period_ms
from daemon.node.host import conditions
from daemon.state.backups import target_problems
from daemon.state.cordons import OPERATORS, cordons_of
from daemon.state.disk_use import is_disk_stopped, leaves_data
from daemon.state.services import volume_of
from daemon.state.task_spec import spec_of
from daemon.state.tasks import age_key, alive, assigned, ended, named_volumes, wanted
from proto import objects_pb2 as objects
from proto.alerts_pb2 import AlertSettings, Symptom
from proto.cluster_address_pb2 import ClusterAddress
from proto.data_backups_pb2 import BackupTarget
from proto.disk_pb2 import DiskStop
from proto.doctor_pb2 import FINDING_LEVEL_ERROR, Finding
from proto.faults_pb2 import PlannerFault
from proto.http_pb2 import Certificate
from proto.image_updates_pb2 import ImageUpdate
from proto.maintenance_pb2 import Maintenance, MaintenanceHost
from proto.regions_pb2 import Region
from raft.store import Store
from spec import alerts as names
from spec.words import names_text

START_MS_MAX = 300_000  # from a new task to a ready one, besides its start period
AWAY_MS_MAX = 900_000  # of a host that was drained, or is under maintenance
RESTART_MS_MAX = 300_000  # of a host that announced its shutdown
DISK_STOP_MS_MIN = 60_000  # a stopped task is a problem for this long, even if a rollback replaces it at once
DISK_STOP_SUPPRESS_MS_MAX = 3_600_000  # its alert suppresses those of the disk that it filled for this long

_UNHEALTHY = {*conditions.BLOCKING, conditions.PROXY, conditions.POOL_FAILING, conditions.CSI_DRIVER}
_ALERT_BY_VOLUME_PROBLEM = {
    "full": names.VOLUME_FILLING,
    **dict.fromkeys(("unusable", "awaits-restore"), names.VOLUME_FAILING),
    **{
        name: name for name in (names.BACKUP_FAILED, names.BACKUP_OVERDUE, names.BACKUP_SHRUNK, names.BACKUP_UNVERIFIED)
    },
    **dict.fromkeys(("copy-lags", "copy-fails", "copies-missing"), names.COPY_LAGGING),
}
_HOST_ALERTS = (names.DISK_FILLING, names.CERTIFICATE_EXPIRING, names.BACKUP_OVERDUE)  # reported by the host itself


@dataclass
class AlertContext:
    """Describes the cluster at one moment.

    `symptoms` holds (node id, symptom) pairs by subject id. `voters` says by id whether the leader hears each voter.
    `authorities` holds the expiry times of the host CA and the route CA, or 0 for none. `images` holds the
    registry's last answer by service id.
    """

    store: Store
    now_unix_ms: int
    symptoms: Mapping[str, Sequence[tuple[str, Symptom]]]
    voters: Mapping[str, bool]
    authorities: tuple[int, int] = (0, 0)
    images: Mapping[str, ImageUpdate] = field(default_factory=dict)

    def node(self, node_id: str) -> objects.Node | None:
        return self.store.get(objects.Node, node_id)

    def name_of(self, node_id: str) -> str:
        return node.meta.name if (node := self.node(node_id)) is not None else ""

    def is_down(self, node_id: str) -> bool:
        return (node := self.node(node_id)) is not None and node.state == objects.NODE_STATE_DOWN

    @cached_property
    def away(self) -> list[str]:
        """Returns the ids of the hosts that are down or out of service."""
        nodes = self.store.table(objects.Node)
        return [each.meta.id for each in nodes if each.state == objects.NODE_STATE_DOWN or self._is_planned(each)]

    def any_planned(self, node_ids: Iterable[str]) -> bool:
        """Returns whether one of these hosts is out of service on purpose, and not for too long."""
        return any(self._is_planned(node) for node in filter(None, map(self.node, node_ids)))

    @cached_property
    def _in_maintenance(self) -> set[str]:
        runs = self.store.table(Maintenance)
        return {host.node_id for run in runs for host in run.hosts if host.state == MaintenanceHost.STATE_RUNNING}

    def _is_planned(self, node: objects.Node) -> bool:
        now = self.now_unix_ms
        down_ms = now - node.state_since_unix_ms if node.state == objects.NODE_STATE_DOWN else 0
        if node.awaited_until_unix_ms > now and not node.held:
            return True
        if (node.life.stop or node.life.upgrading) and down_ms < RESTART_MS_MAX:
            return True
        for cordon in cordons_of(node):
            if down_ms > now - cordon.since_unix_ms:
                continue  # it was lost first
            if cordon.temporary and node.meta.id in self._in_maintenance and down_ms < AWAY_MS_MAX:
                return True
            if cordon.availability == objects.AVAILABILITY_DRAINING and now - cordon.since_unix_ms < AWAY_MS_MAX:
                return True
        return False


def problems_of(subject: Any, around: AlertContext) -> list[Problem]:
    """Returns the subject's problems, keeping only the worst of each name."""
    match subject:
        case objects.Service():
            found = _of_service(subject, around)
        case objects.Node():
            found = _of_host(subject, around)
        case objects.Volume():
            found = _of_volume(subject, around)
        case objects.Cluster():
            found = _of_cluster(subject, around)
        case Certificate() if subject.issuer or subject.own.problem:
            found = _problems_from_finding(
                names.CERTIFICATE_EXPIRING, subject, certificate_expiry(subject, around.now_unix_ms)
            )
        case ClusterAddress():
            found = _problems_from_finding(names.ADDRESS_FAILING, subject, next(address_failures(subject), None))
        case Maintenance():
            found = _of_maintenance(subject, around)
        case Region():
            found = _problems_from_finding(names.REGION_SILENT, subject, region_finding(subject))
        case _:
            return []
    worst: dict[str, Problem] = {}
    for problem in sorted(found, key=lambda each: (each.excused, not each.critical)):
        worst.setdefault(problem.name, problem)
    return list(worst.values())


def problem_of_fault(fault: PlannerFault, subject: Any) -> Problem:
    return next(
        _problems_from_finding(names.PLANNER_FAILING, subject, fault_finding(fault), node=next(iter(fault.hosts), ""))
    )


def is_watched(subject: Any) -> bool:
    """Returns whether the subject can develop a problem through the passing of time alone."""
    if isinstance(subject, objects.Service):
        return subject.rollout.state == objects.Rollout.STATE_GOING
    if isinstance(subject, Maintenance):
        return subject.state == Maintenance.STATE_RUNNING
    return isinstance(subject, objects.Cluster)


def _problems_from_finding(name: str, subject: Any, finding: Finding | None, **more: Any) -> Iterator[Problem]:
    if finding is not None:
        yield Problem(name, subject, finding.message, finding.advice, finding.level == FINDING_LEVEL_ERROR, **more)


def _problem_from_symptom(subject: Any, symptom: Symptom, node: str, excused: bool = False, **more: Any) -> Problem:
    critical, excused = bool(symptom.severity), excused or symptom.near
    return Problem(symptom.alert, subject, symptom.reason, symptom.advice, critical, excused, node=node, **more)


def _host_causes(node_ids: Collection[str], *rules: str) -> list[Key]:
    return [(node_id, name) for name in (names.HOST_DOWN, *rules) for node_id in sorted(node_ids)]


def _of_host(node: objects.Node, around: AlertContext) -> Iterator[Problem]:
    node_id, name = node.meta.id, node.meta.name
    planned = around.any_planned([node_id])
    if node.state == objects.NODE_STATE_DOWN:
        draining = (each for each in cordons_of(node) if each.availability == objects.AVAILABILITY_DRAINING)
        retired = any(each.holder == OPERATORS for each in draining)
        reason = f"the host is down: {node.state_message or 'not heard of'}"
        yield Problem(names.HOST_DOWN, node, reason, doctor.DOWN_ADVICE, True, planned or retired, node=name)
    unsure = planned or node.state != objects.NODE_STATE_READY
    told = _was_filled_by_task(node, around)
    if broken := [each for each in node.conditions if each.kind in _UNHEALTHY]:
        only_disk = all(each.kind == conditions.DISK for each in broken)
        yield Problem(
            names.HOST_UNHEALTHY,
            node,
            "; ".join(f"{each.kind}: {each.message}" for each in broken),
            conditions.BLOCKING.get(broken[0].kind, ("", "see `fairway doctor`"))[1].format(host=name),
            critical=any(each.kind in conditions.EVICTING for each in broken),
            excused=unsure or (only_disk and told),
            causes=[(node_id, names.DISK_FILLING)] if only_disk else [],
            node=name,
        )
    for _, symptom in around.symptoms.get(node_id, ()):
        if symptom.alert in _HOST_ALERTS:
            yield _problem_from_symptom(
                node, symptom, name, excused=unsure or (told and symptom.alert == names.DISK_FILLING)
            )


def _was_filled_by_task(node: objects.Node, around: AlertContext) -> bool:
    """Returns whether a task was recently stopped for filling this host's disk, so that its alert suffices.

    That alert is not recorded as a cause of the host's, which would reveal the task's app to other tenants.
    """
    return any(
        task.node_id == node.meta.id
        and task.status.disk_stop.reason != DiskStop.REASON_QUOTA
        and wanted(task)
        and leaves_data(task)
        and around.now_unix_ms < task.meta.updated_unix_ms + DISK_STOP_SUPPRESS_MS_MAX
        for task in around.store.table(objects.Task).where(is_disk_stopped)
    )


def _of_cluster(cluster: objects.Cluster, around: AlertContext) -> Iterator[Problem]:
    missing = sorted(node_id for node_id, heard in around.voters.items() if not heard)
    count = len(around.voters)
    if missing and doctor.is_majority_at_risk(count, count - len(missing)):
        absent = names_text(sorted(map(around.name_of, missing)), "voters")
        yield Problem(
            names.MAJORITY_AT_RISK,
            cluster,
            f"{count - len(missing)} of {count} voters are up, without {absent}: the cluster cannot lose another",
            doctor.VOTERS_ADVICE,
            critical=True,
            excused=around.any_planned(missing),
            causes=_host_causes(missing),
        )
    of_hosts, of_routes = (each - around.now_unix_ms if each else None for each in around.authorities)
    for finding in (doctor.ca_expiry(of_hosts), route_ca_expiry(of_routes)):
        yield from _problems_from_finding(names.CERTIFICATE_EXPIRING, cluster, finding)
    for target in around.store.table(BackupTarget):
        for problem in target_problems(target, around.now_unix_ms):
            yield Problem(problem.kind, cluster, problem.message, problem.advice)


def _of_maintenance(run: Maintenance, around: AlertContext) -> Iterator[Problem]:
    failed = [host.node_id for host in run.hosts if host.state == MaintenanceHost.STATE_FAILED]
    finding = stuck_maintenance(run, around.now_unix_ms)
    yield from _problems_from_finding(names.MAINTENANCE_STUCK, run, finding, causes=_host_causes(failed))


def _of_volume(volume: objects.Volume, around: AlertContext) -> Iterator[Problem]:
    if volume.removing:
        return
    home = around.name_of(volume.node_id)
    for each in volume.problems:
        if (name := _ALERT_BY_VOLUME_PROBLEM.get(each.kind)) is None:
            continue
        hosts = {volume.node_id, *(copy.node_id for copy in volume.copies if name == names.COPY_LAGGING)}
        if each.kind == "copies-missing":  # the copy on a host that is away may be forgotten already
            hosts.update(around.away)
        own_size = name == names.VOLUME_FILLING and volume.full
        causes = _host_causes(hosts, *(() if own_size else (names.DISK_FILLING, names.HOST_UNHEALTHY)))
        finding = doctor.volume_finding(volume, each)
        yield from _problems_from_finding(
            name, volume, finding, excused=around.any_planned(hosts), causes=causes, node=home
        )
    for node_id, symptom in around.symptoms.get(volume.meta.id, ()):
        if symptom.alert == names.VOLUME_FILLING and node_id == volume.node_id:
            yield _problem_from_symptom(volume, symptom, home, excused=around.is_down(node_id))


def _of_service(service: objects.Service, around: AlertContext) -> Iterator[Problem]:
    if service.removing:
        return
    health = ServiceHealth(service, around.store.table(objects.Task).by("service", service.meta.id), around.now_unix_ms)
    if stopped := health.disk_stop(DISK_STOP_MS_MIN):
        assert stopped.task is not None
        host = around.name_of(stopped.task.node_id)
        yield Problem(names.DISK_OVERUSE, service, stopped.message, stopped.advice, True, task=stopped.task, node=host)
    if service.spec.job.once:
        return
    found = list(_of_tasks(health, around))
    found += list(_reported_of_service(health, found, around))
    yield from (each for each in found if each.name not in service.spec.alerts.ignored)
    if service.spec.alerts.outdated_image:
        yield from _of_image(service, around.images.get(service.meta.id))


def _of_image(service: objects.Service, update: ImageUpdate | None) -> Iterator[Problem]:
    image, level = service.spec.container.image, service.spec.alerts.outdated_image
    if update is None or (update.image, update.running_digest) != (image, service.image_digest):
        update = ImageUpdate(problem="it is not checked yet")
    tags = [update.newer_tag * (level >= AlertSettings.OUTDATED_MINOR)]
    tags += [update.newer_major_tag * (level >= AlertSettings.OUTDATED_MAJOR)]
    if newer := " and ".join(filter(None, tags)):
        yield Problem(names.IMAGE_OUTDATED, service, f"{image} is followed by {newer}", "change the tag, and deploy")
    elif update.new_digest:
        yield Problem(names.IMAGE_OUTDATED, service, f"{image} has a new digest", "fairway deploy --pull always")
    elif update.problem:
        yield Problem(names.IMAGE_OUTDATED, service, excused=True)


def _of_tasks(health: ServiceHealth, around: AlertContext) -> Iterator[Problem]:
    service, own = health.service, health.service.meta.id

    def problem(name: str, trouble: ServiceProblem, critical: bool = health.is_down, **more: Any) -> Problem:
        node = around.name_of(trouble.task.node_id) if trouble.task is not None else ""
        return Problem(name, service, trouble.message, trouble.advice, critical, task=trouble.task, node=node, **more)

    planned, causes = _outside_causes(health, around) if health.unready or health.crashes else (False, [])
    if oom := health.oom_kill():
        yield problem(names.OOM_KILL, oom)
        causes += [(own, names.OOM_KILL)] if oom.task is health.crashes[-1] else []
    if loop := health.restart_loop():
        yield problem(names.RESTART_LOOP, loop, excused=planned, causes=causes)
        causes = [*causes, (own, names.RESTART_LOOP)]
    elif health.crashes:
        yield Problem(names.RESTART_LOOP, service, excused=True)
    if short := health.shortfall():
        yield problem(names.BELOW_REPLICAS, short, excused=planned or _is_starting(health), causes=causes)
    if stuck := health.stuck_rollout():
        waits = service.rollout.state == objects.Rollout.STATE_GOING
        yield problem(names.ROLLOUT_STUCK, stuck, causes=[*causes, (own, names.BELOW_REPLICAS)] if waits else [])
    if failed := health.failed_run():
        yield problem(names.JOB_FAILED, failed, causes=causes)
    elif service.runs and not service.runs[-1].outcome:  # whether it fails again is not known yet
        yield Problem(names.JOB_FAILED, service, excused=True)


def _last_hosts(health: ServiceHealth) -> set[str]:
    """Returns the hosts on which the slots without a ready task last had a task."""
    slots = {task.slot for task in health.unready}
    placed = sorted((task for task in health.tasks if task.slot in slots and assigned(task)), key=age_key)
    return set({task.slot: task.node_id for task in placed}.values())


def _outside_causes(health: ServiceHealth, around: AlertContext) -> tuple[bool, list[Key]]:
    """Returns whether a host involved is away on purpose, and the possible causes of the service's missing tasks.

    The causes are problems of those tasks' hosts and volumes, and of dependencies that are down.
    """
    store, service = around.store, health.service
    hosts, causes = _last_hosts(health), [(service.meta.id, names.DISK_OVERUSE)]
    for task in (each for each in health.unready if each.status.state != objects.TASK_STATE_RUNNING):
        for name in named_volumes(spec_of(task)):
            if (volume := volume_of(store, service.meta.tenant, service.app, spec_of(task), name)) is not None:
                hosts.add(volume.node_id)
                causes.append((volume.meta.id, names.VOLUME_FAILING))
    for dependency in service.spec.depends_on:
        other = store.table(objects.Service).unique("name", (service.meta.tenant, service.app, dependency.service))
        if other is None:
            continue
        its = ServiceHealth(other, store.table(objects.Task).by("service", other.meta.id), around.now_unix_ms)
        if its.is_down:
            hosts |= _last_hosts(its)
            causes += [(other.meta.id, name) for name in (names.RESTART_LOOP, names.BELOW_REPLICAS)]
        elif not any(map(assigned, health.unready)):  # it may be waiting for a migration
            causes.append((other.meta.id, names.JOB_FAILED))
    broken = (node for node in filter(None, map(around.node, sorted(hosts))) if conditions.evicting_since_unix_ms(node))
    causes += [(node.meta.id, names.HOST_UNHEALTHY) for node in broken]
    return around.any_planned(hosts), [*_host_causes(hosts), (service.meta.id, names.PLANNER_FAILING), *causes]


def _is_starting(health: ServiceHealth) -> bool:
    """Returns whether tasks are being replaced as in any deploy, and none has failed."""
    limit_ms = START_MS_MAX + start_period_ms(health.service.spec)

    def is_new(task: objects.Task) -> bool:
        return health.now_unix_ms - task.meta.created_unix_ms < limit_ms

    placed = [task for task in health.unready if assigned(task)]
    if any(task.attempt or task.status.health == objects.HEALTH_UNHEALTHY for task in health.unready):
        return False
    if placed:
        return all(alive(task) and is_new(task) for task in placed)
    if any(not wanted(task) and not ended(task) for task in health.tasks):  # its successor waits for it to stop
        return True
    return bool(health.service.spec.depends_on) and all(map(is_new, health.unready))


def _reported_of_service(health: ServiceHealth, known: Sequence[Problem], around: AlertContext) -> Iterator[Problem]:
    service = health.service
    rules = {rule.name: rule for rule in service.spec.alerts.rules}
    for node_id, symptom in around.symptoms.get(service.meta.id, ()):
        if around.is_down(node_id):
            continue
        task = around.store.get(objects.Task, symptom.task_id)
        if task is not None and (task.node_id, task.service_id) != (node_id, service.meta.id):
            continue
        problem = _problem_from_symptom(service, symptom, around.name_of(node_id), task=task)
        if (rule := rules.get(symptom.alert)) is not None:
            yield replace(problem, critical=bool(rule.severity), rule=rule, log_lines=symptom.log_lines)
        elif symptom.alert == names.OOM_KILL:
            yield problem
        elif symptom.alert == names.ROUTE_FAILING and health.wanted:
            planned, causes = _outside_causes(health, around)
            down = [each for each in known if health.is_down and each.name == names.BELOW_REPLICAS]
            yield replace(
                problem,
                task=next((task for task in health.tasks if task.status.ready), None),
                excused=planned or any(each.excused for each in down),
                causes=[*causes, *(each.key for each in down)],
            )
