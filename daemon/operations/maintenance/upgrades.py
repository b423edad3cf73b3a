"""Keeps upgrade runs from installing a build that a host already has, or that is older than the host's. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from daemon.operations.maintenance.runs import end_host
from daemon.state.draft import Draft
from proto.maintenance_pb2 import MAINTENANCE_STEP_PREFLIGHT, Maintenance, MaintenanceHost
from proto.objects_pb2 import Node
from proto.packages_pb2 import FairwayPackage
from spec.maintenance.runs import hosts_in, step_of
from spec.maintenance.upgrades import (
    Change,
    UpgradeHistory,
    allow_downgrade,
    is_outdated_for,
    upgrades_among,
    version_of,
)


def complete_package(package: FairwayPackage, nodes: Iterable[Node]) -> None:
    """Fills in the version and the permission to downgrade, which a client before 0.19.0 leaves out.

    Such a client sends an older package only if the operator named it, so the downgrade is intended.
    """
    if not package.version:
        package.version = version_of(package)
        allow_downgrade(package, nodes)


def skip_needless_hosts(draft: Draft, runs: Iterable[Maintenance]) -> None:
    """Skips each host whose turn has come, if it has received the run's build or a newer one since the run began."""
    for run in upgrades_among(runs):
        for host in hosts_in(run, MaintenanceHost.STATE_RUNNING):
            node = draft.get(Node, host.node_id)
            if node is None or step_of(host) != MAINTENANCE_STEP_PREFLIGHT:
                continue
            if is_outdated_for(run.spec.package, node):
                reason = f"it has the newer version {node.description.fairway_version}"
                end_host(draft, run, host, MaintenanceHost.STATE_SKIPPED, reason)
            elif UpgradeHistory(draft.store.table(Maintenance)).change(run.spec, node) is Change.NONE:
                end_host(draft, run, host, MaintenanceHost.STATE_SKIPPED, "it already has this build")
