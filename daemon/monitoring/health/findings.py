"""Presents the problems of services as findings of `doctor`, and says which of its checks raise alerts. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from copy import deepcopy

from daemon.monitoring.doctor.findings.builders import error, shown_note, warning
from daemon.monitoring.doctor.findings.cluster import CLUSTER, SERVICES_MAX
from daemon.monitoring.health.problems import Health, Problem
from daemon.state.tenants import name_in_cluster
from proto import objects_pb2 as objects
from proto.doctor_pb2 import Finding
from spec import alerts as names

# The cluster-wide checks of `doctor` whose findings also appear in the cluster's list of problems, and so raise alerts.
LISTED_CHECKS = (
    "voters",
    "hosts",
    "certificate authority",
    "services",
    "published ports",
    "floating addresses",
    "cluster addresses",
    "encryption",
    "conditions",
    "webhooks",
    "route certificates",
    "regions",
    "volumes",
    "backups",
    "maintenance",
    "planners",
    "tokens",
)
# The remaining checks, each with the reason why it raises no alert.
WHY_NOT_LISTED = {
    "quorum": "a cluster without a majority cannot store an alert; its heartbeats stop instead",
    "clocks": "comparing them takes a call to every host; a clock that is far off raises host-unhealthy",
    "versions": "they differ during every upgrade; one that stops raises maintenance-stuck",
    "zones": "it is advice on where voters are placed",
}

_OUTAGES = (names.BELOW_REPLICAS, names.ROUTE_FAILING)
_NOTES = (names.ROLLED_BACK, names.IMAGE_OUTDATED)


def service_findings(health: Health) -> list[Finding]:
    """Returns the findings of all services, the worst first."""
    problems_per_service = (
        service_problems
        for service_problems in health.by_subject.values()
        if isinstance(service_problems[0].subject, objects.Service)
    )
    findings = sorted(
        (finding for problems in problems_per_service for finding in _findings(problems)),
        key=lambda problem: -problem.level,
    )
    if left_out := findings[SERVICES_MAX:]:
        findings[SERVICES_MAX:] = [shown_note("services", f"and {len(left_out)} more", "`fairway why` lists them")]
    for finding in findings:
        finding.where = CLUSTER
    return findings


def _findings(problems: Sequence[Problem]) -> Iterator[Finding]:
    """Yields the findings for the problems of one service."""
    for problem in problems:
        if problem.name == names.PLANNER_FAILING:
            continue  # `doctor` lists the faults of all kinds of objects together
        is_outage = problem.critical and problem.name in _OUTAGES
        build_finding = error if is_outage else shown_note if problem.name in _NOTES else warning
        if problem.name == names.DISK_OVERUSE:
            yield build_finding("disk", problem.reason, problem.advice)
        elif problem.findings:
            yield from map(deepcopy, problem.findings)
        else:
            kind = "job " if problem.name in (names.JOB_FAILED, names.JOB_OVERDUE) else ""
            yield build_finding(
                "services", f"{kind}{name_in_cluster(problem.subject)}: {problem.reason}", problem.advice
            )
