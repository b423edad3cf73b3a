"""The feature that keeps tasks from filling disks."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from daemon.access.disk_reserve import sparing_reserve
from daemon.agent.disk_guard.agent import DiskGuard
from daemon.agent.disk_guard.write_locations import Places
from daemon.leader.disk_accounting import accounting_loop
from daemon.server.assembly.feature import Feature
from daemon.server.assembly.parts import Parts


def disk_guard(parts: Parts) -> Iterator[Feature]:
    machine, view = parts.machine, parts.view
    places, meter = Places(parts.config, view, parts.runtime, parts.volumes), machine.disk_meter(parts.runtime.groups)
    guard = DiskGuard(meter, places, view, parts.identity.node_id, parts.agent.unended, parts.reports)
    view.status_watchers.append(guard.status_changes)
    yield Feature(side_loops={"disk guard": guard.run}, followers=[guard.changed])
    if (voter := parts.voter) is not None:
        yield Feature(
            leader_loops=[accounting_loop(voter)], around_calls=[partial(sparing_reserve, machine.system.statvfs)]
        )
