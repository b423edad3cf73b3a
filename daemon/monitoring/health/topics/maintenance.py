"""Finds problems with a maintenance run. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from daemon.monitoring.health.context import HealthContext
from daemon.monitoring.health.findings import Check, warning
from daemon.monitoring.health.problems import Problem, from_finding, host_causes
from proto.doctor_pb2 import Finding
from proto.maintenance_pb2 import Maintenance, MaintenanceHost
from spec import alerts as names

MAINTENANCE = Check("maintenance", names.MAINTENANCE_STUCK)
BLOCKED_MS_MAX = 900_000


def stuck_maintenance(run: Maintenance, now_unix_ms: int) -> Finding | None:
    """Returns a warning if the run has stopped or is blocked, unless an operator paused it."""
    name = run.meta.name
    advice = f"see `fairway maintenance show {name}`; then resume, skip the host, or abort"
    if run.state == Maintenance.STATE_PAUSED and not run.paused_by_operator:
        return warning(MAINTENANCE, f"maintenance {name} has stopped: {run.message}", advice)
    if run.state == Maintenance.STATE_RUNNING:
        for host in run.hosts:
            blocked = 0 < host.blocked_since_unix_ms < now_unix_ms - BLOCKED_MS_MAX
            if blocked and host.state == MaintenanceHost.STATE_RUNNING:
                return warning(MAINTENANCE, f"maintenance {name} is blocked at {host.name}: {host.message}", advice)
    return None


def maintenance_problems(run: Maintenance, context: HealthContext) -> Iterator[Problem]:
    failed = [host.node_id for host in run.hosts if host.state == MaintenanceHost.STATE_FAILED]
    finding = stuck_maintenance(run, context.now_unix_ms)
    yield from from_finding(run, finding, causes=host_causes(failed))
