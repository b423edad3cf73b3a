"""Finds problems with a maintenance run. Pure."""

from __future__ import annotations

from daemon.monitoring.doctor.findings.builders import warning
from proto.doctor_pb2 import Finding
from proto.maintenance_pb2 import Maintenance, MaintenanceHost

BLOCKED_MS_MAX = 900_000


def stuck_maintenance(run: Maintenance, now_unix_ms: int) -> Finding | None:
    """Returns a warning if the run has stopped or is blocked, unless an operator paused it."""
    name = run.meta.name
    advice = f"see `fairway maintenance show {name}`; then resume, skip the host, or abort"
    if run.state == Maintenance.STATE_PAUSED and not run.paused_by_operator:
        return warning("maintenance", f"maintenance {name} has stopped: {run.message}", advice)
    if run.state == Maintenance.STATE_RUNNING:
        for host in run.hosts:
            blocked = 0 < host.blocked_since_unix_ms < now_unix_ms - BLOCKED_MS_MAX
            if blocked and host.state == MaintenanceHost.STATE_RUNNING:
                return warning("maintenance", f"maintenance {name} is blocked at {host.name}: {host.message}", advice)
    return None
