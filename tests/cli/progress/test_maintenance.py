"""The estimate of how long a maintenance run will still take."""

from __future__ import annotations

import pytest

from cli.progress.maintenance import progress_text
from proto.maintenance_pb2 import Maintenance, MaintenanceHost

MINUTE_MS = 60_000


@pytest.mark.parametrize(("minutes", "estimate"), [(1, ", about 3m left"), (14, "")])
def test_a_host_that_is_overdue_ends_the_estimate(minutes: int, estimate: str) -> None:
    run = Maintenance(state=Maintenance.STATE_RUNNING)
    run.hosts.add(state=MaintenanceHost.STATE_DONE, ended_unix_ms=2 * MINUTE_MS).steps.add()
    run.hosts.add(state=MaintenanceHost.STATE_RUNNING).steps.add(started_unix_ms=2 * MINUTE_MS)
    run.hosts.add(state=MaintenanceHost.STATE_WAITING)
    assert progress_text(run, (2 + minutes) * MINUTE_MS) == f"1 of 3 hosts done{estimate}"
