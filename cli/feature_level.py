"""What an older build of the cluster would pass over is refused before it is asked for."""

from __future__ import annotations

from cli.connection import Cluster, require_levels
from cli.failure import CommandFailed
from proto import control_pb2
from proto.rules.levels import SITES_LEVEL


def require_level(cluster: Cluster, operation: str, level: int, what: str) -> None:
    """Raises CommandFailed where the cluster's feature level is below the one that `what`, a plural, needs."""
    require_levels(cluster, operation, [(level, what)])


def require_public_addresses(daemon: Cluster, address: str) -> None:
    """Of this host's own fairwayd, where an `address` is given."""
    operation = "--public-address"
    if address and daemon.ask_local(operation).Status(control_pb2.LocalStatusRequest()).feature_level < SITES_LEVEL:
        raise CommandFailed(operation, "this host's fairwayd is too old for it: upgrade fairway, and restart fairwayd")
