"""Finds the problems of a volume. Pure.

An `excused` problem is planned or not known to be over: it keeps a firing alert open, but starts none. A symptom is a
problem that a host has reported.
"""

from __future__ import annotations

from collections.abc import Iterator

from daemon.monitoring.health.cluster_facts import ClusterFacts
from daemon.monitoring.health.context import HealthContext
from daemon.monitoring.health.findings import Check, error, note, warning
from daemon.monitoring.health.problems import Problem, from_finding, from_symptom, host_causes
from daemon.state.tenants import advice_on, name_in_cluster
from proto import objects_pb2 as objects
from proto.doctor_pb2 import FINDING_LEVEL_ERROR, Finding
from proto.storage_pb2 import VolumeProblem
from spec import alerts as names
from spec.volumes.storage import full_name

VOLUMES = Check("volumes", names.VOLUME_NOTICE)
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
        finding = _volume_finding(volume, problem)
        name = finding.problem
        hosts = {volume.node_id, *(copy.node_id for copy in volume.copies if name == names.COPY_LAGGING)}
        if problem.kind == "copies-missing":  # the volume may no longer list its copy on a host that is down
            hosts.update(context.away)
        has_reached_own_size = name == names.VOLUME_FILLING and volume.full
        causes = host_causes(hosts, *(() if has_reached_own_size else (names.DISK_FILLING, names.HOST_UNHEALTHY)))
        if name == names.COPY_LAGGING:
            causes += [(node_id, names.PATH_FAILING) for node_id in sorted(hosts)]
        yield from from_finding(
            volume, finding, excused=context.any_planned(hosts), causes=causes, node=host_name, part=problem.part
        )
    for node_id, symptom in context.symptoms.get(volume.meta.id, ()):
        if symptom.alert in (names.VOLUME_FILLING, names.VOLUME_READ_ONLY) and node_id == volume.node_id:
            yield from_symptom(volume, symptom, host_name, excused=context.is_down(node_id))


def stored_volume_findings(facts: ClusterFacts) -> Iterator[Finding]:
    answers = (answer.reply for answer in facts.replies.values())
    reported_ids = {
        finding.volume_id for reply in answers for finding in reply.findings if finding.level == FINDING_LEVEL_ERROR
    }
    for volume in facts.volumes:
        for problem in volume.problems:
            if problem.kind == "full" and volume.full and volume.meta.id in reported_ids:
                continue  # its host has just reported this, with figures
            finding = _volume_finding(volume, problem)
            finding.message = f"volume {name_in_cluster(volume)}: {finding.message}"
            yield finding


def _volume_finding(volume: objects.Volume, problem: VolumeProblem) -> Finding:
    build_finding = {VolumeProblem.LEVEL_ERROR: error, VolumeProblem.LEVEL_WARNING: warning}.get(problem.level, note)
    advice = problem.advice or f"see `fairway volume why {full_name(volume)}`"
    check = Check(VOLUMES.name, _ALERT_BY_VOLUME_PROBLEM.get(problem.kind, VOLUMES.problem))
    return build_finding(check, problem.message, advice_on(volume, advice))
