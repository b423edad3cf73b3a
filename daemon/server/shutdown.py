"""Announces a daemon's shutdown to its cluster, between SIGTERM and exit."""

from __future__ import annotations

import logging

import trio

from daemon.node.process.systemd import notify
from daemon.operations.upgrade.daemon_lifecycle import DaemonLifecycle
from daemon.server.assembly.parts import Parts
from daemon.state.tasks import ended
from proto.nodes_pb2 import DaemonLife
from proto.rules.levels import COMPOSE_LEVEL

logger = logging.getLogger(__name__)

POLL_INTERVAL_S = 0.2
LEADERLESS_S_MAX = 10.0  # longer than an election; when all hosts shut down, nobody is left to move tasks
STOP_TASKS_S_MAX = 300
AFTER_DRAIN_S_MAX = 20  # as TimeoutStopSec= of the unit


async def announce_shutdown(parts: Parts, life: DaemonLifecycle) -> None:
    """Reports the stop to the leader in bounded time. If the host shuts down, its tasks move or stop first."""
    view, drain_ms_max = parts.agent.view, parts.config.host.shutdown_drain_ms_max
    stop = DaemonLife.STOP_DAEMON
    if await parts.machine.system.shuts_down():
        stop = DaemonLife.STOP_HOST_DRAINED if drain_ms_max and len(list(view.nodes)) > 1 else DaemonLife.STOP_HOST
    if view.cluster is None or view.cluster.feature_level < COMPOSE_LEVEL:
        if stop == DaemonLife.STOP_HOST_DRAINED:
            logger.warning("this host is not drained: that needs feature level %d", COMPOSE_LEVEL)
        return
    stop_id = await life.report_stop(stop, parts.reports, view, parts.identity.node_id)
    if stop == DaemonLife.STOP_DAEMON:
        await parts.host_volumes.renewer.extend(stop_id)
    if stop == DaemonLife.STOP_HOST_DRAINED:
        await _wait_drained(parts, drain_ms_max / 1000)
    if stop != DaemonLife.STOP_DAEMON:
        await _stop_tasks(parts)


async def _stop_tasks(parts: Parts) -> None:
    """Otherwise systemd would send SIGTERM to all their processes at once, after the network has gone."""
    notify(f"EXTEND_TIMEOUT_USEC={(STOP_TASKS_S_MAX + AFTER_DRAIN_S_MAX) * 1_000_000}\nSTATUS=stopping tasks")
    with trio.move_on_after(STOP_TASKS_S_MAX):
        await parts.agent.stop_for_shutdown()
        return
    logger.warning("shutting down after %d s, although some tasks have not stopped", STOP_TASKS_S_MAX)


async def _wait_drained(parts: Parts, seconds_max: float) -> None:
    """Waits until the leader has drained this host (daemon/leader/reports/shutdown.py)."""
    logger.info("this host shuts down: waiting up to %g s for its tasks to move", seconds_max)
    began_s = heard_s = trio.current_time()
    view = parts.agent.view
    while (left := sum(not ended(task) for task in view.tasks)) or any(each.HasField("move") for each in view.volumes):
        now_s = trio.current_time()
        heard_s = now_s if parts.link.connection.connected else heard_s
        if now_s - began_s >= seconds_max or now_s - heard_s >= LEADERLESS_S_MAX:
            logger.warning("shutting down after %.0f s; tasks that have not moved: %d", now_s - began_s, left)
            return
        notify(f"EXTEND_TIMEOUT_USEC={AFTER_DRAIN_S_MAX * 1_000_000}\nSTATUS=draining; tasks left: {left}")
        await trio.sleep(POLL_INTERVAL_S)
    logger.info("this host is drained")
