"""Collects the problems of one stored object, their subject, from the modules in topics/. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

from daemon.monitoring.health.context import HealthContext
from daemon.monitoring.health.problems import Key, Problem, from_finding
from daemon.monitoring.health.topics.addresses import address_failures, has_own_addresses
from daemon.monitoring.health.topics.authorities import authority_problems
from daemon.monitoring.health.topics.backups import target_findings
from daemon.monitoring.health.topics.certificates import certificate_expiry
from daemon.monitoring.health.topics.conditions import condition_problems
from daemon.monitoring.health.topics.consensus import consensus_problems
from daemon.monitoring.health.topics.faults import fault_finding
from daemon.monitoring.health.topics.hosts import host_problems
from daemon.monitoring.health.topics.maintenance import maintenance_problems
from daemon.monitoring.health.topics.paths import host_path_problems
from daemon.monitoring.health.topics.regions import region_finding
from daemon.monitoring.health.topics.routes import other_backends
from daemon.monitoring.health.topics.services import service_problems
from daemon.monitoring.health.topics.tokens import token_problems
from daemon.monitoring.health.topics.updates import PendingUpdates
from daemon.monitoring.health.topics.volumes import volume_problems
from daemon.monitoring.health.topics.webhooks import webhook_findings
from proto import objects_pb2 as objects
from proto.accounts_pb2 import Account
from proto.cluster_address_pb2 import ClusterAddress
from proto.data_backups_pb2 import BackupTarget
from proto.faults_pb2 import PlannerFault
from proto.http_pb2 import Certificate
from proto.maintenance_pb2 import Maintenance
from proto.regions_pb2 import Region
from proto.webhooks_pb2 import Webhook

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
    """Returns the subject's problems, keeping only the worst of each name and part."""
    match subject:
        case objects.Service():
            problems = service_problems(subject, context)
        case objects.Node():
            problems = _host_problems(subject, context)
        case objects.Volume():
            problems = volume_problems(subject, context)
        case objects.Cluster():
            problems = _cluster_problems(subject, context)
        case Certificate() if subject.issuer or subject.own.problem:
            problems = from_finding(subject, certificate_expiry(subject, context.now_unix_ms))
        case ClusterAddress():
            problems = from_finding(subject, next(address_failures(subject), None))
        case Maintenance():
            problems = maintenance_problems(subject, context)
        case Region():
            problems = from_finding(subject, region_finding(subject))
        case Account():
            problems = token_problems(subject, context)
        case _:
            return []
    worst: dict[Key, Problem] = {}
    for problem in sorted(problems, key=lambda problem: (problem.excused, not problem.critical)):
        worst.setdefault(problem.key, problem)
    return list(worst.values())


def _host_problems(node: objects.Node, context: HealthContext) -> Iterator[Problem]:
    yield from condition_problems(node, context)
    yield from host_problems(node, context)
    yield from host_path_problems(node, context)
    yield from from_finding(
        node, context.shared(PendingUpdates).finding(node, context.now_unix_ms), node=node.meta.name
    )


def _cluster_problems(cluster: objects.Cluster, context: HealthContext) -> Iterator[Problem]:
    yield from consensus_problems(cluster, context)
    yield from authority_problems(cluster, context)
    for finding in (
        *webhook_findings(context.store.table(Webhook), cluster.rehearsal),
        *target_findings(context.store.table(BackupTarget), context.now_unix_ms),
    ):
        yield from from_finding(cluster, finding)


def problem_of_fault(fault: PlannerFault, subject: Any) -> Problem:
    return next(from_finding(subject, fault_finding(fault), node=next(iter(fault.hosts), "")))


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
