"""Advises the operator how to get a paused maintenance run going again."""

from __future__ import annotations

from cli.connection import Cluster
from proto.control_pb2 import GetClusterRequest
from proto.maintenance_pb2 import MAINTENANCE_STEP_ACTION, Maintenance, MaintenanceHost
from proto.objects_pb2 import NODE_STATE_READY
from spec.formatting import names_text
from spec.maintenance.runs import hosts_in, step_of


def advice(cluster: Cluster, run: Maintenance) -> list[str]:
    """Returns the next steps, a line each. Raises CommandFailed.

    A host that is off blocks all others, so skipping the one whose turn it was would only pause the run at the next.
    """
    name = run.meta.name
    failed = hosts_in(run, MaintenanceHost.STATE_FAILED)
    blocked = [host for host in failed if step_of(host) < MAINTENANCE_STEP_ACTION]
    nodes = cluster.read(f"show {name}").GetCluster(GetClusterRequest()).nodes if blocked else ()
    off = sorted(node.meta.name for node in nodes if node.state != NODE_STATE_READY)
    if off:
        lines = [f"bring {names_text(off, 'hosts')} back, then: fairway maintenance resume {name}"]
        lines += [f"if {off[0]} is gone for good: fairway host rm {off[0]}"]
        failed = [host for host in failed if host not in blocked or host.name in off]
    else:
        lines = [f"to {'try again' if failed else 'continue'}: fairway maintenance resume {name}"]
    lines += [f"to go on without it: fairway maintenance skip {host.name} {name}" for host in failed]
    return [f"  {line}" for line in (*lines, f"to end the run: fairway maintenance abort {name}")]
