"""Asks the leader whether an app's routes and ports are served, or what prevents that."""

from __future__ import annotations

from connection.cluster import Cluster
from connection.failure import EXIT_TIMED_OUT, EXIT_UNREACHABLE, CommandFailed
from connection.transport.call_errors import is_unimplemented
from proto.faults_pb2 import CheckServingReply, CheckServingRequest


def check_serving(cluster: Cluster, app: str) -> CheckServingReply:
    """Returns whether the hosts serve the app. A daemon before 0.8.0 cannot tell, so the app then counts as served."""
    try:
        return cluster.read(f"check {app}").CheckServing(CheckServingRequest(app=app))
    except CommandFailed as failure:
        if is_unimplemented(failure.__cause__):
            return CheckServingReply(state=CheckServingReply.STATE_SERVED)
        if failure.exit_code in (EXIT_UNREACHABLE, EXIT_TIMED_OUT):  # the caller's watch on tasks detects a long outage
            return CheckServingReply(state=CheckServingReply.STATE_WAITING, errors=[failure.message])
        raise
