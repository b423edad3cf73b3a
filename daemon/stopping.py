"""What a daemon does for its cluster between SIGTERM and its end."""

from __future__ import annotations

from daemon.cluster_host import Parts
from daemon.life import Life
from daemon.systemd import host_shuts_down
from proto.nodes_pb2 import DaemonLife
from raft.features import COMPOSE_LEVEL


async def say_goodbye(parts: Parts, life: Life) -> None:
    """In bounded time."""
    view = parts.agent.view
    if view.cluster is None or view.cluster.feature_level < COMPOSE_LEVEL:
        return  # an older leader does not understand it
    stop = DaemonLife.STOP_HOST if await host_shuts_down() else DaemonLife.STOP_DAEMON
    await life.tell(stop, parts.reports, view, parts.identity.node_id)
