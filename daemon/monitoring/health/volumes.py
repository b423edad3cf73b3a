"""Finds the problems of a volume. Pure.

An `excused` problem is planned or not known to be over: it keeps a firing alert open, but starts none. A symptom is a
problem that a host has reported.
"""

from __future__ import annotations

from collections.abc import Iterator

from daemon.monitoring.doctor.findings import cluster as doctor
from daemon.monitoring.health.context import HealthContext
from daemon.monitoring.health.problems import Problem, from_finding, from_symptom, host_causes
from proto import objects_pb2 as objects
from spec import alerts as names

_ALERT_BY_VOLUME_PROBLEM = {
    "full": names.VOLUME_FILLING,
    **dict.fromkeys(("unusable", "awaits-restore", "went-back"), names.VOLUME_FAILING),
    names.BACKUP_AHEAD: names.BACKUP_AHEAD,
    **{
        name: name for name in (names.BACKUP_FAILED, names.BACKUP_OVERDUE, names.BACKUP_SHRUNK, names.BACKUP_UNVERIFIED)
    },
    **dict.fromkeys(("copy-lags", "copy-fails", "copies-missing"), names.COPY_LAGGING),
}


def volume_problems(volume: objects.Volume, context: HealthContext) -> Iterator[Problem]:
    if volume.removing:
        return
    host_name = context.name_of(volume.node_id)
    for problem in volume.problems:
        if not (problem.level or problem.kind in _ALERT_BY_VOLUME_PROBLEM):
            continue
        name = _ALERT_BY_VOLUME_PROBLEM.get(problem.kind, names.VOLUME_NOTICE)
        hosts = {volume.node_id, *(copy.node_id for copy in volume.copies if name == names.COPY_LAGGING)}
        if problem.kind == "copies-missing":  # the volume may no longer list its copy on a host that is down
            hosts.update(context.away)
        has_reached_own_size = name == names.VOLUME_FILLING and volume.full
        causes = host_causes(hosts, *(() if has_reached_own_size else (names.DISK_FILLING, names.HOST_UNHEALTHY)))
        if name == names.COPY_LAGGING:
            causes += [(node_id, names.PATH_FAILING) for node_id in sorted(hosts)]
        finding = doctor.volume_finding(volume, problem)
        yield from from_finding(
            name, volume, finding, excused=context.any_planned(hosts), causes=causes, node=host_name
        )
    for node_id, symptom in context.symptoms.get(volume.meta.id, ()):
        if symptom.alert in (names.VOLUME_FILLING, names.VOLUME_READ_ONLY) and node_id == volume.node_id:
            yield from_symptom(volume, symptom, host_name, excused=context.is_down(node_id))
