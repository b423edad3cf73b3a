"""Falls back to the local daemon when the cluster has no leader, for example because a disk is full."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, TypeVar

from cli.printing import output
from connection.cluster import Cluster
from connection.failure import EXIT_UNREACHABLE, CommandFailed

if TYPE_CHECKING:
    from proto.control_pb2_grpc import ControlStub, LocalStub

T = TypeVar("T")


def call_with_local_fallback(
    cluster: Cluster,
    operation: str,
    invoke: Callable[[ControlStub], T],
    invoke_local: Callable[[LocalStub], T],
    *,
    repeatable: bool = False,
) -> T:
    """Returns the cluster's reply. Without a leader, warns and returns the local daemon's reply."""
    try:
        return cluster.call(operation, invoke, repeatable=repeatable)
    except CommandFailed as failure:
        if failure.exit_code != EXIT_UNREACHABLE or not cluster.is_local:
            raise
        try:
            reply = cluster.local(operation, invoke_local)
        except CommandFailed as local_failure:
            raise (local_failure if local_failure.exit_code == EXIT_UNREACHABLE else failure) from None
        output.warn("the cluster has no leader now: this is about this host alone")
        return reply
