"""Builds findings about objects that a planner cannot handle. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from daemon.monitoring.health.findings import Check, error, warning
from proto.doctor_pb2 import Finding
from proto.faults_pb2 import PlannerFault
from proto.rules.faults import fault_advice, fault_message
from spec import alerts as names

PLANNERS = Check("planners", names.PLANNER_FAILING)
FINDINGS_MAX = 20


def fault_finding(fault: PlannerFault) -> Finding:
    return (error if fault.blocking else warning)(PLANNERS, fault_message(fault), fault_advice(fault))


def fault_findings(faults: Iterable[PlannerFault]) -> Iterator[Finding]:
    ranked = sorted(faults, key=lambda fault: (not fault.blocking, fault.subject, fault.meta.id))
    yield from map(fault_finding, ranked[:FINDINGS_MAX])
    if omitted_count := len(ranked[FINDINGS_MAX:]):
        yield warning(
            PLANNERS, f"{omitted_count} more objects cannot be planned", "`fairway ps --all-tenants` lists them"
        )
