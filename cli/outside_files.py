"""Reports the files that a Compose project has read from outside its folder, which `Boundary` records.

Each is a warning, or an error on a strict cluster, which is one with tighter security defaults.
"""

from __future__ import annotations

from cli.boundary import Boundary
from cli.printing import output
from connection.cluster import Cluster
from connection.failure import CommandFailed
from proto import control_pb2


def report_outside_reads(cluster: Cluster, operation: str, boundary: Boundary) -> None:
    """Reports reads outside the project since the last call. Call it before sending the data. Raises CommandFailed."""
    lines = list(dict.fromkeys(boundary.outside_reads))
    boundary.outside_reads.clear()
    if lines and cluster.read(operation).GetCluster(control_pb2.GetClusterRequest(brief=True)).cluster.strict:
        raise CommandFailed(operation, "\n  ".join(["a strict cluster accepts only files of the project:", *lines]))
    for line in lines:
        output.warn(line)
