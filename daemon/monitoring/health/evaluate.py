"""Derives the problems of one stored object from the findings of `doctor` and the hosts' reports. Pure.

The object is called the problem's subject. This package adds what `doctor` ignores: whether a problem is planned, and
which other problem explains it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from daemon.monitoring.doctor.findings.addresses import address_failures, has_own_addresses
from daemon.monitoring.doctor.findings.certificates import certificate_expiry
from daemon.monitoring.doctor.findings.faults import fault_finding
from daemon.monitoring.doctor.findings.regions import region_finding
from daemon.monitoring.doctor.findings.tokens import token_expiry
from daemon.monitoring.health.cluster import cluster_problems, maintenance_problems
from daemon.monitoring.health.context import HealthContext
from daemon.monitoring.health.hosts import host_problems
from daemon.monitoring.health.problems import Problem, from_finding
from daemon.monitoring.health.routes import other_backends
from daemon.monitoring.health.services import service_problems
from daemon.monitoring.health.volumes import volume_problems
from proto import objects_pb2 as objects
from proto.accounts_pb2 import Account
from proto.cluster_address_pb2 import ClusterAddress
from proto.faults_pb2 import PlannerFault
from proto.http_pb2 import Certificate
from proto.maintenance_pb2 import Maintenance
from proto.regions_pb2 import Region
from spec import alerts as names

# The kinds of objects that can have problems, by their table.
SUBJECTS: Mapping[str, Any] = {
    "nodes": objects.Node,
    "services": objects.Service,
    "volumes": objects.Volume,
    "clusters": objects.Cluster,
    "certificates": Certificate,
    "addresses": ClusterAddress,
    "maintenances": Maintenance,
    "regions": Region,
    "accounts": Account,
}


def problems_of(subject: Any, context: HealthContext) -> list[Problem]:
    """Returns the subject's problems, keeping only the worst of each name."""
    match subject:
        case objects.Service():
            problems = service_problems(subject, context)
        case objects.Node():
            problems = host_problems(subject, context)
        case objects.Volume():
            problems = volume_problems(subject, context)
        case objects.Cluster():
            problems = cluster_problems(subject, context)
        case Certificate() if subject.issuer or subject.own.problem:
            problems = from_finding(
                names.CERTIFICATE_EXPIRING, subject, certificate_expiry(subject, context.now_unix_ms)
            )
        case ClusterAddress():
            problems = from_finding(names.ADDRESS_FAILING, subject, next(address_failures(subject), None))
        case Maintenance():
            problems = maintenance_problems(subject, context)
        case Region():
            problems = from_finding(names.REGION_SILENT, subject, region_finding(subject))
        case Account():
            # The problem of an expired token is `excused`: a firing alert stays open, but no new alert starts.
            has_expired = subject.expires_unix_ms <= context.now_unix_ms
            finding = token_expiry(subject, context.now_unix_ms)
            problems = from_finding(names.TOKEN_EXPIRING, subject, finding, excused=has_expired)
        case _:
            return []
    worst: dict[str, Problem] = {}
    for problem in sorted(problems, key=lambda problem: (problem.excused, not problem.critical)):
        worst.setdefault(problem.name, problem)
    return list(worst.values())


def problem_of_fault(fault: PlannerFault, subject: Any) -> Problem:
    return next(from_finding(names.PLANNER_FAILING, subject, fault_finding(fault), node=next(iter(fault.hosts), "")))


def is_watched(subject: Any) -> bool:
    """Returns whether the subject can develop a problem without a change to itself or its tasks."""
    if isinstance(subject, objects.Service):
        has_work = subject.spec.HasField("schedule") or any(not run.outcome for run in subject.runs)
        if subject.spec.HasField("autoscale") or other_backends(subject):
            return True
        return has_work or has_own_addresses(subject.spec) or subject.rollout.state == objects.Rollout.STATE_GOING
    if isinstance(subject, Maintenance):
        return subject.state == Maintenance.STATE_RUNNING
    return isinstance(subject, objects.Cluster)
