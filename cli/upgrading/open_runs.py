"""Removes hosts from unfinished upgrade runs, since a leader before 0.19.0 would install an older build on them.

A run is a maintenance run, which upgrades its hosts in turn. Its untouched hosts are those that it has not finished and
is not working on.
"""

from __future__ import annotations

from collections.abc import Collection

from cli.printing import output
from connection.cluster import Cluster
from connection.failure import CommandFailed
from proto.control_pb2 import GetClusterRequest
from proto.maintenance_pb2 import Maintenance, MaintenanceHost, SteerMaintenanceRequest
from spec.formatting import names_text
from spec.maintenance.runs import hosts_in
from spec.maintenance.upgrades import is_outdated_for, untouched_hosts, version_of


def steer(
    cluster: Cluster, run: Maintenance, verb: SteerMaintenanceRequest.Verb.ValueType, host: str = ""
) -> Maintenance:
    """Asks the cluster to pause, resume or abort a run, or to skip a host. Returns the updated run."""
    request = SteerMaintenanceRequest(run=run.meta.id, verb=verb, host=host)
    return cluster.ask(f"change {run.meta.name}").SteerMaintenance(request).run


def take_hosts(cluster: Cluster, run: Maintenance, node_ids: Collection[str]) -> None:
    """Skips these hosts unless the run is working on them, and aborts it if it has no others. Raises CommandFailed."""
    selected_hosts = [host for host in untouched_hosts(run) if host.node_id in node_ids]
    if not selected_hosts:
        return
    if _are_last_hosts(run, len(selected_hosts)):
        steer(cluster, run, SteerMaintenanceRequest.VERB_ABORT)
        return
    if run.state == Maintenance.STATE_PAUSED and any(
        host.state == MaintenanceHost.STATE_FAILED for host in selected_hosts
    ):
        steer(cluster, run, SteerMaintenanceRequest.VERB_PAUSE)  # otherwise, skipping the failed host resumes the run
    for host in selected_hosts:
        steer(cluster, run, SteerMaintenanceRequest.VERB_SKIP, host.node_id)


def _are_last_hosts(run: Maintenance, host_count: int) -> bool:
    return host_count + len(hosts_in(run, MaintenanceHost.STATE_DONE, MaintenanceHost.STATE_SKIPPED)) == len(run.hosts)


def skip_newer_hosts(cluster: Cluster, run: Maintenance, request: SteerMaintenanceRequest) -> None:
    """Skips the hosts that a run would unintentionally downgrade, if the request continues the run.

    Raises CommandFailed if that ends the run.
    """
    continues_run = request.verb in (SteerMaintenanceRequest.VERB_RESUME, SteerMaintenanceRequest.VERB_SKIP)
    if not continues_run or not run.spec.HasField("package"):
        return
    nodes = cluster.read(f"change {run.meta.name}").GetCluster(GetClusterRequest()).nodes
    node_ids = {node.meta.id for node in nodes if is_outdated_for(run.spec.package, node)}
    newer_hosts = [host for host in untouched_hosts(run) if host.node_id in node_ids]
    newer_hosts = [host for host in newer_hosts if request.host not in (host.name, host.node_id)]
    if not newer_hosts:
        return
    names = names_text([host.name for host in newer_hosts], "hosts")
    reason = f"its version {version_of(run.spec.package)} is older than that of {names}"
    if _are_last_hosts(run, len(newer_hosts)):
        steer(cluster, run, SteerMaintenanceRequest.VERB_ABORT)
        raise CommandFailed("maintenance", f"{run.meta.name} was aborted: {reason}, and it had no other host left")
    for host in newer_hosts:
        steer(cluster, run, SteerMaintenanceRequest.VERB_SKIP, host.node_id)
    output.warn(f"{run.meta.name} skips {names}: {reason}")
