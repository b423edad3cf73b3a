"""Plans `fairway upgrade`: which hosts it changes, and whether it continues a maintenance run or starts one. Pure.

A maintenance run works through hosts in turn. Its action step installs the package, and its untouched hosts are those
that it has not finished and is not working on.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from proto.maintenance_pb2 import MAINTENANCE_STEP_ACTION, Maintenance, MaintenanceHost, MaintenanceSpec
from proto.nodes_pb2 import DaemonLife
from proto.objects_pb2 import NODE_STATE_READY, Node
from spec.maintenance.runs import has_ended, hosts_in, step_of
from spec.maintenance.upgrades import Change, UpgradeHistory, is_outdated, untouched_hosts, upgrades_among


@dataclass(frozen=True)
class UpgradePlan:
    """Describes an upgrade of the chosen hosts."""

    nodes: Sequence[Node]  # all selected hosts
    changes: dict[str, Change]  # by name, for the hosts that get the package; the others are left out
    continued: Maintenance | None  # an unfinished run that already performs this upgrade

    def changed(self, *changes: Change) -> list[Node]:
        """Returns the hosts with one of these changes, or with any change if none is given."""
        return [node for node in self.nodes if self.changes.get(node.meta.name) in (changes or tuple(Change))]

    def left_out(self) -> list[Node]:
        return [node for node in self.nodes if node.meta.name not in self.changes]


def plan_upgrade(
    spec: MaintenanceSpec, nodes: Sequence[Node], runs: Sequence[Maintenance], *, downgrade: bool
) -> UpgradePlan:
    """Returns the plan for the selected nodes.

    If the same upgrade is still unfinished, hosts with a newer version are left out unless `downgrade` is set.
    """
    history = UpgradeHistory(runs)
    changes = {node.meta.name: history.change(spec, node) for node in nodes}
    changes = {name: change for name, change in changes.items() if change is not Change.NONE}
    latest_run = next(reversed(upgrades_among(runs)), None)
    if latest_run is None or has_ended(latest_run) or _work_of(latest_run.spec) != _work_of(spec):
        return UpgradePlan(nodes, changes, None)
    newer_names = {
        node.meta.name for node in nodes if is_outdated(latest_run.spec.package, node.description.fairway_version)
    }
    if newer_names and downgrade:
        return UpgradePlan(nodes, changes, None)
    changes = {name: change for name, change in changes.items() if name not in newer_names}
    needed_ids = {node.meta.id for node in nodes if node.meta.name in changes}
    unfinished_ids = _ids(untouched_hosts(latest_run)) | _ids(hosts_in(latest_run, MaintenanceHost.STATE_RUNNING))
    can_continue = needed_ids <= _ids(latest_run.hosts) and unfinished_ids <= {node.meta.id for node in nodes}
    return UpgradePlan(nodes, changes, latest_run if can_continue and needed_ids & unfinished_ids else None)


def _work_of(spec: MaintenanceSpec) -> MaintenanceSpec:
    """Returns the parts of the spec that determine what a run does to each host, for comparing two runs."""
    work = MaintenanceSpec()
    work.CopyFrom(spec)
    work.ClearField("hosts")
    work.ClearField("package")
    work.package.sha256 = spec.package.sha256
    return work


def _ids(hosts: Iterable[MaintenanceHost]) -> set[str]:
    return {host.node_id for host in hosts}


def interrupted_hosts(run: Maintenance, nodes: Iterable[Node]) -> set[str]:
    """Returns the ids of hosts that may have lost power during the installation, which the run has not noticed yet."""
    installing_hosts = [
        host for host in hosts_in(run, MaintenanceHost.STATE_RUNNING) if step_of(host) == MAINTENANCE_STEP_ACTION
    ]
    return _ids(installing_hosts) & {
        node.meta.id
        for node in nodes
        if node.state != NODE_STATE_READY or node.life.last_end == DaemonLife.END_HOST_FAILURE
    }
