"""Announces a daemon's shutdown to its cluster, between SIGTERM and exit.

`Parts` holds the host's running components, and its `view` is the host's local copy of the cluster's state.
"""

from __future__ import annotations

import logging

import trio

from daemon.leader.context import VoterContext
from daemon.node.errors import Refused
from daemon.node.process.systemd import notify
from daemon.operations.upgrade.daemon_lifecycle import DaemonLifecycle
from daemon.server.assembly.parts import Parts
from daemon.state.tasks.lifecycle import ended
from proto.nodes_pb2 import DaemonLife
from proto.rules.levels import COMPOSE_LEVEL

logger = logging.getLogger(__name__)

POLL_INTERVAL_S = 0.2
LEADERLESS_S_MAX = 10.0  # longer than an election; when all hosts shut down, nobody is left to move tasks
VOTE_S_MAX = 20.0
EXTEND_INTERVAL_S = 5.0
# If the stop timeout is not extended for this long, systemd kills the daemon, and fairway-shutdown.service stops the
# remaining tasks.
SILENT_S_MAX = 60


async def announce_shutdown(parts: Parts, lifecycle: DaemonLifecycle) -> None:
    """Reports the stop to the leader in bounded time. If the host shuts down, its tasks move or stop first."""
    began_s = trio.current_time()
    view = parts.agent.view
    drain_ms_max = parts.config.host.shutdown_drain_ms_max
    stop = DaemonLife.STOP_DAEMON
    if await parts.machine.system.shuts_down():
        stop = DaemonLife.STOP_HOST_DRAINED if drain_ms_max and len(list(view.nodes)) > 1 else DaemonLife.STOP_HOST
    else:
        await parts.network.hand_over_dns()
    if view.cluster is None or view.cluster.feature_level < COMPOSE_LEVEL:
        if stop == DaemonLife.STOP_HOST_DRAINED:
            logger.warning("this host is not drained: that needs feature level %d", COMPOSE_LEVEL)
        return
    stop_id = await lifecycle.report_stop(stop, parts.reports, view, parts.identity.node_id)
    if stop == DaemonLife.STOP_DAEMON:
        await parts.host_volumes.renewer.extend(stop_id)  # so that the leases of its volumes outlast the restart
        return
    async with trio.open_nursery() as nursery:
        nursery.start_soon(_keep_systemd_waiting)
        if stop == DaemonLife.STOP_HOST_DRAINED:
            await _wait_drained(parts, drain_ms_max / 1000)
        # The daemon stops the tasks itself. Otherwise systemd would send SIGTERM to all their processes at once, after
        # the network is down.
        logger.info("stopping this host's tasks")
        notify("STATUS=stopping tasks")
        await parts.agent.stop_for_shutdown(began_s)
        if parts.voter is not None and len(view.nodes) > 1:
            await _move_sole_vote(parts.voter)
        nursery.cancel_scope.cancel()


async def _move_sole_vote(voter: VoterContext) -> None:
    """If this host is the only voter, makes another host the voter instead, so that the cluster keeps a leader."""
    if (term := voter.leadership.current) is None:
        return
    with trio.move_on_after(VOTE_S_MAX):
        try:
            has_moved = await term.voters.move_vote()
        except Refused as refused:
            logger.warning("the cluster has no leader while this host is off: %s", refused.message)
            return
        # Stay up until this host's vote is removed, since the new leader needs that vote to commit the removal.
        while has_moved and voter.identity.node_id in voter.member.status().voters:  # noqa: ASYNC110 no event
            await trio.sleep(POLL_INTERVAL_S)


async def _keep_systemd_waiting() -> None:
    """Extends the unit's TimeoutStopSec= until cancelled."""
    while True:
        notify(f"EXTEND_TIMEOUT_USEC={SILENT_S_MAX * 1_000_000}")
        await trio.sleep(EXTEND_INTERVAL_S)


async def _wait_drained(parts: Parts, seconds_max: float) -> None:
    """Waits until the leader has drained this host (daemon/leader/reports/shutdown.py)."""
    logger.info("this host shuts down: waiting up to %g s for its tasks to move", seconds_max)
    began_s = last_connected_s = trio.current_time()
    view = parts.agent.view
    while (task_count := sum(not ended(task) for task in view.tasks)) or any(
        volume.HasField("move") for volume in view.volumes
    ):
        now_s = trio.current_time()
        last_connected_s = now_s if parts.link.connection.connected else last_connected_s
        if now_s - began_s >= seconds_max or now_s - last_connected_s >= LEADERLESS_S_MAX:
            logger.warning("shutting down after %.0f s; tasks that have not moved: %d", now_s - began_s, task_count)
            return
        notify(f"STATUS=draining; tasks left: {task_count}")
        await trio.sleep(POLL_INTERVAL_S)
    logger.info("this host is drained")
