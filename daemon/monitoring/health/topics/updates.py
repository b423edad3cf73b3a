"""Finds the hosts whose security updates stay pending. Pure.

A patch run is a maintenance run (`fairway maintenance run --patch`) that installs updates on hosts.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from functools import cached_property

from daemon.monitoring.health.findings import Check, warning
from daemon.node.errors import Refused
from daemon.node.host.conditions import SECURITY_UPDATES
from daemon.operations.maintenance.runs import selected_nodes
from daemon.operations.maintenance.sequence import CONFIRM
from proto import objects_pb2 as objects
from proto.doctor_pb2 import Finding
from proto.maintenance_pb2 import Maintenance, MaintenanceSchedule
from raft.store import Store
from spec import alerts as names
from spec.formatting import duration_text
from spec.maintenance.runs import step_of

_UPDATES = Check("conditions", names.UPDATES_PENDING)
_DAY_MS = 86_400_000
PENDING_MS_MAX = 2 * _DAY_MS  # enough for unattended-upgrades, which runs once a day
SCHEDULED_PENDING_MS_MAX = 40 * _DAY_MS  # monthly maintenance windows are up to five weeks apart


def has_security_updates(node: objects.Node) -> bool:
    return any(condition.kind == SECURITY_UPDATES for condition in node.conditions)


class PendingUpdates:
    """Evaluates the security updates of any number of hosts against the store's patch runs and schedules."""

    def __init__(self, store: Store) -> None:
        self._store = store

    def findings(self, now_unix_ms: int) -> Iterator[Finding]:
        nodes = self._store.table(objects.Node).where(has_security_updates)
        return filter(None, (self.finding(node, now_unix_ms) for node in nodes))

    def finding(self, node: objects.Node, now_unix_ms: int) -> Finding | None:
        """Returns a warning if updates are still pending after a patch run, or if no patch run has come in time."""
        condition = next((condition for condition in node.conditions if condition.kind == SECURITY_UPDATES), None)
        if condition is None or node.state == objects.NODE_STATE_DOWN:
            return None
        is_scheduled = node.meta.id in self._scheduled_ids
        limit_ms = SCHEDULED_PENDING_MS_MAX if is_scheduled else PENDING_MS_MAX
        patched_unix_ms, run_name = self._last_patches.get(node.meta.id, (0, ""))
        if patched_unix_ms >= condition.since_unix_ms:
            state = f"are still pending after {run_name}"
            advice = f"`fairway maintenance show {run_name}` says why"
        elif now_unix_ms - condition.since_unix_ms >= limit_ms:
            state = f"have been pending for more than {duration_text(limit_ms)}"
            advice = "install them with `fairway maintenance run --patch`, which a schedule can also do"
            if is_scheduled:
                advice = "`fairway maintenance schedule ls` shows what became of the last window"
        else:
            return None
        finding = warning(_UPDATES, f"security updates {condition.message} {state}", advice)
        finding.where = node.meta.name
        return finding

    @cached_property
    def _scheduled_ids(self) -> set[str]:
        """Returns the ids of the hosts that a schedule patches."""
        node_ids: set[str] = set()
        for schedule in self._store.table(MaintenanceSchedule):
            if schedule.spec.patch and schedule.next_end_unix_ms:
                with contextlib.suppress(Refused):  # a schedule that names a removed host starts no run
                    node_ids.update(node.meta.id for node in selected_nodes(self._store, schedule.spec))
        return node_ids

    @cached_property
    def _last_patches(self) -> dict[str, tuple[int, str]]:
        """Returns, by node id, when the host was last patched, and the name of that run.

        A patch that paused its run before the final CONFIRM step is left out, since a paused run raises an alert of its
        own.
        """
        last_patches: dict[str, tuple[int, str]] = {}
        for run in self._store.table(Maintenance):
            if run.spec.patch:
                for host in run.hosts:
                    if host.ended_unix_ms and (step_of(host) == CONFIRM or host.failure):
                        last_patches[host.node_id] = max(
                            last_patches.get(host.node_id, (0, "")), (host.ended_unix_ms, run.meta.name)
                        )
        return last_patches
