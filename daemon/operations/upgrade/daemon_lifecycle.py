"""Reports to the cluster how the previous daemon ended, and whether this one is stopping or being upgraded."""

from __future__ import annotations

import logging
from pathlib import Path

import trio

from daemon.agent.reports import Reports
from daemon.node.config.sections import HostConfig
from daemon.node.host.view import HostView
from daemon.node.ids import new_id
from daemon.operations.upgrade.versions import Versions
from proto.nodes_pb2 import DaemonLife

logger = logging.getLogger(__name__)

REPORT_STOP_S_MAX = 2.0
REPORT_POLL_S = 0.02
UPGRADE_POLL_S = 0.5


class DaemonLifecycle:
    """Detects unclean stops by two marker files: one on disk, and one in memory, which a reboot removes."""

    def __init__(self, host: HostConfig, versions: Versions) -> None:
        self._life = DaemonLife()
        self._versions = versions
        self._disk_marker = host.state_folder / "running"
        self._memory_marker = host.run_folder / "running"

    def begin(self) -> None:
        """Determines how the last daemon ended, and writes the markers. Call it once this is the host's only daemon."""
        if self._memory_marker.exists():
            self._life.last_end = DaemonLife.END_CRASH
            logger.warning("the last fairwayd did not stop cleanly: it crashed or was killed")
        elif self._disk_marker.exists():
            self._life.last_end = DaemonLife.END_HOST_FAILURE
            logger.warning("this host was not shut down cleanly: it crashed or lost power")
        self._life.upgrading = self._versions.on_trial()
        for path in (self._disk_marker, self._memory_marker):
            _mark(path, running=True)

    def end(self) -> None:
        """Removes the markers after a requested stop."""
        for path in (self._disk_marker, self._memory_marker):
            _mark(path, running=False)

    async def report(self, reports: Reports, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Reports the daemon's state, and returns when no upgrade is in progress any more."""
        reports.life(self._life)
        task_status.started()
        while self._life.upgrading:
            await trio.sleep(UPGRADE_POLL_S)
            self._life.upgrading = self._versions.on_trial()
            reports.life(self._life)

    async def report_stop(self, stop: DaemonLife.Stop.ValueType, reports: Reports, view: HostView, node_id: str) -> str:
        """Reports a stop, and returns its id once the cluster has stored it, or after REPORT_STOP_S_MAX."""
        self._life.stop = stop
        self._life.stop_id = new_id()
        self._life.upgrading = self._versions.on_trial()
        reports.life(self._life)
        with trio.move_on_after(REPORT_STOP_S_MAX):
            while (node := view.node(node_id)) is not None and node.life.stop != stop:  # noqa: ASYNC110 no event
                await trio.sleep(REPORT_POLL_S)
        return self._life.stop_id

    def begin_role_change(self) -> None:
        """Marks the next reported stop as one after which the daemon starts again by itself."""
        self._life.changing_role = True

    def cancel_stop(self) -> None:
        """Forgets the reported stop, when only the daemon's components restart."""
        self._life.stop = DaemonLife.STOP_UNSPECIFIED
        self._life.stop_id = ""
        self._life.changing_role = False


def _mark(path: Path, *, running: bool) -> None:
    try:
        if running:
            path.touch()
        else:
            path.unlink(missing_ok=True)
    except OSError as error:  # a full disk must not keep the daemon from running
        logger.warning("%s cannot be written: %s", path, error.strerror)
