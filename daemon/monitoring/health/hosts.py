"""Finds the problems of a host. Pure.

An `excused` problem is planned or not known to be over: it keeps a firing alert open, but starts none. A symptom is a
problem that the host itself has reported.
"""

from __future__ import annotations

from collections.abc import Iterator

from daemon.monitoring.doctor.findings import cluster as doctor
from daemon.monitoring.doctor.findings.host_addresses import host_address_findings
from daemon.monitoring.health.context import HealthContext
from daemon.monitoring.health.host_checks import ALERT_BY_CHECK
from daemon.monitoring.health.problems import Problem, from_finding, from_symptom
from daemon.node.host import conditions
from daemon.state.cordons import OPERATORS, cordons_of
from daemon.state.disk_use import is_disk_stopped, leaves_data
from daemon.state.tasks import wanted
from proto import objects_pb2 as objects
from proto.alerts_pb2 import Alert
from proto.disk_pb2 import DiskStop
from proto.rules.paths import UNREACHABLE
from spec import alerts as names
from spec.formatting import names_text

# For this long, the alert about a task that was stopped for filling a disk suppresses the alerts about that disk.
DISK_STOP_SUPPRESS_MS_MAX = 3_600_000

_UNHEALTHY = {*conditions.BLOCKING, conditions.PROXY, conditions.POOL_FAILING, conditions.CSI_DRIVER}
_UNHEALTHY -= {UNREACHABLE}  # that condition raises the alert path-failing instead


def host_problems(node: objects.Node, context: HealthContext) -> Iterator[Problem]:
    node_id = node.meta.id
    name = node.meta.name
    since_unix_ms = node.state_since_unix_ms
    planned = context.any_planned([node_id])
    if node.state == objects.NODE_STATE_DOWN:
        draining = (cordon for cordon in cordons_of(node) if cordon.availability == objects.AVAILABILITY_DRAINING)
        is_drained_by_operator = any(cordon.holder == OPERATORS for cordon in draining)
        reason = f"the host is down: {node.state_message or 'not heard of'}"
        advice = doctor.DOWN_ADVICE
        excused = planned or is_drained_by_operator
        yield Problem(names.HOST_DOWN, node, reason, advice, True, excused, node=name, since_unix_ms=since_unix_ms)
    elif node.state == objects.NODE_STATE_SILENT:
        reason = f"the host is silent, and its tasks keep running: {node.state_message}"
        yield Problem(
            names.HOST_SILENT,
            node,
            reason,
            doctor.SILENT_ADVICE,
            causes=context.overload_causes,
            node=name,
            since_unix_ms=since_unix_ms,
        )
    is_uncertain = planned or node.state != objects.NODE_STATE_READY
    filled_by_task = _was_filled_by_task(node, context)
    if broken := [condition for condition in node.conditions if condition.kind in _UNHEALTHY]:
        only_disk = all(condition.kind == conditions.DISK for condition in broken)
        yield Problem(
            names.HOST_UNHEALTHY,
            node,
            "; ".join(f"{condition.kind}: {condition.message}" for condition in broken),
            conditions.BLOCKING.get(broken[0].kind, ("", "see `fairway doctor`"))[1].format(host=name),
            critical=any(condition.kind in conditions.EVICTING for condition in broken),
            excused=is_uncertain or (only_disk and filled_by_task),
            causes=[(node_id, names.DISK_FILLING)] if only_disk else [],
            node=name,
            since_unix_ms=broken[0].since_unix_ms,
        )
    if missing := "; ".join([*node.description.missing_features, *filter(None, [node.network.encryption_problem])]):
        reason = f"the host gets no tasks: {missing}"
        yield Problem(names.HOST_UNHEALTHY, node, reason, "see `fairway doctor`", excused=is_uncertain, node=name)
    for finding in host_address_findings(node):
        yield Problem(names.HOST_UNHEALTHY, node, finding.message, finding.advice, node=name)
    yield from from_finding(names.UPDATES_PENDING, node, context.pending_updates.finding(node), node=name)
    yield from _path_problems(node, context)
    for _, symptom in context.symptoms.get(node_id, ()):
        if symptom.alert in ALERT_BY_CHECK.values():
            yield from_symptom(
                node, symptom, name, excused=is_uncertain or (filled_by_task and symptom.alert == names.DISK_FILLING)
            )
        elif symptom.alert == names.DISK_WAS_FULL:
            yield from_symptom(node, symptom, name)


def _path_problems(node: objects.Node, context: HealthContext) -> Iterator[Problem]:
    if not (paths := context.failing_paths.get(node.meta.id)):
        return
    blocked = [path for path in paths if path.is_blocked]
    peers = sorted({context.name_of(path.peer_id) for path in blocked or paths})
    kinds = ", ".join(sorted({path.kind for path in blocked or paths}))
    symptom = "do not arrive" if blocked else "are often lost"
    effect = "; it gets no new tasks and no traffic" if conditions.is_unreachable(node) else ""
    yield Problem(
        names.PATH_FAILING,
        node,
        f"packets between this host and {names_text(peers, 'hosts')} {symptom} ({kinds}){effect}",
        f"`fairway network trace {node.meta.name} {peers[0]}` says which hop fails",
        critical=bool(blocked),
        excused=all(context.any_planned([node.meta.id, path.peer_id]) for path in paths),
        node=node.meta.name,
    )


def _was_filled_by_task(node: objects.Node, context: HealthContext) -> bool:
    """Returns whether a task was recently stopped for filling this host's disk, so that the task's alert suffices.

    The task's alert is not recorded as a cause of the host's alert, since that would reveal the app to other tenants.
    """
    silenced = {alert.subject_id for alert in context.store.table(Alert).where(_is_silenced_disk_stop)}
    return any(
        task.node_id == node.meta.id
        and task.service_id not in silenced
        and task.status.disk_stop.reason != DiskStop.REASON_QUOTA
        and wanted(task)
        and leaves_data(task)
        and context.now_unix_ms < task.meta.updated_unix_ms + DISK_STOP_SUPPRESS_MS_MAX
        for task in context.store.table(objects.Task).where(is_disk_stopped)
    )


def _is_silenced_disk_stop(alert: Alert) -> bool:
    return alert.meta.name == names.DISK_OVERUSE and alert.state == Alert.STATE_FIRING and bool(alert.silenced_by)
