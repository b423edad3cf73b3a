"""Advises the user how to continue a paused maintenance run, which updates or reboots hosts."""

from __future__ import annotations

from connection.cluster import Cluster
from proto.control_pb2 import GetClusterRequest
from proto.maintenance_pb2 import MAINTENANCE_STEP_ACTION, Maintenance, MaintenanceHost
from proto.objects_pb2 import NODE_STATE_READY
from spec.formatting import names_text
from spec.maintenance.runs import hosts_in, step_of


def advice(cluster: Cluster, run: Maintenance) -> list[str]:
    """Returns the next steps, a line each. Raises CommandFailed.

    A host that is down blocks all others, so skipping the current host would only pause the run at the next one.
    """
    name = run.meta.name
    failed_hosts = hosts_in(run, MaintenanceHost.STATE_FAILED)
    # These hosts failed before the run began to change them.
    blocked_hosts = [host for host in failed_hosts if step_of(host) < MAINTENANCE_STEP_ACTION]
    nodes = cluster.read(f"show {name}").GetCluster(GetClusterRequest()).nodes if blocked_hosts else ()
    down_hosts = sorted(node.meta.name for node in nodes if node.state != NODE_STATE_READY)
    if down_hosts:
        lines = [f"bring {names_text(down_hosts, 'hosts')} back, then: fairway maintenance resume {name}"]
        lines += [f"if {down_hosts[0]} is gone for good: fairway host rm {down_hosts[0]}"]
        failed_hosts = [host for host in failed_hosts if host not in blocked_hosts or host.name in down_hosts]
    else:
        lines = [f"to {'try again' if failed_hosts else 'continue'}: fairway maintenance resume {name}"]
    lines += [f"to go on without it: fairway maintenance skip {host.name} {name}" for host in failed_hosts]
    return [f"  {line}" for line in (*lines, f"to end the run: fairway maintenance abort {name}")]
