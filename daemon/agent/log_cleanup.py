"""Removes the logs of tasks whose records the cluster has deleted (*forgotten* tasks).

The leader lists the tasks of this host whose logs are to be kept: those that run, and the last few ended tasks of
each slot. Until that list has arrived (`names_logs`), nothing is removed. A log that is still being sent to a log
server stays for a while longer.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

import trio

from daemon.node.host.view import HostView
from daemon.node.ids import is_id
from runtime.errors import RuntimeFailure
from runtime.runtime import Runtime

logger = logging.getLogger(__name__)

POLL_INTERVAL_S = 60.0
PAUSE_S = 1.0  # between passes, since tasks are forgotten in batches
UNSENT_KEPT_S_MAX = 86_400.0
UNSENT_LOGS_MAX = 200  # beyond this many unsent logs, the oldest are removed


class LogAgent:
    """Removes logs as this host's view of the cluster changes.

    `in_use` returns whether this host is still busy with a task.
    """

    def __init__(self, runtime: Runtime, view: HostView, in_use: Callable[[str], bool]) -> None:
        self._runtime = runtime
        self._view = view
        self._in_use = in_use
        self._unsent_since_s: dict[str, float] = {}  # by the id of a forgotten task
        self._wake = trio.Event()

    def changed(self) -> None:
        """Signals that the cluster has forgotten a task, or that this host is done with one."""
        self._wake.set()

    async def run(self) -> None:
        """Runs until cancelled."""
        while True:
            self._wake = trio.Event()
            try:
                await self._remove_forgotten()
            except (RuntimeFailure, OSError) as error:
                logger.warning("logs of tasks that are forgotten cannot be removed: %s", error)
            await trio.sleep(PAUSE_S)
            with trio.move_on_after(POLL_INTERVAL_S):
                await self._wake.wait()

    async def _remove_forgotten(self) -> None:
        if not (self._view.complete and self._view.names_logs):
            return
        now_s = trio.current_time()
        unsent = {}
        for task_id in await self._runtime.logged_ids():
            # Other entries in the folder are not ours. The view is checked only now, because tasks may be added while
            # the folder is read.
            if is_id(task_id) and not self._view.keeps_log(task_id) and not self._in_use(task_id):
                since_s = self._unsent_since_s.get(task_id, now_s)
                if self._runtime.is_sending_log(task_id) and now_s - since_s < UNSENT_KEPT_S_MAX:
                    unsent[task_id] = since_s
                else:
                    await self._runtime.remove_logs(task_id)
        self._unsent_since_s = unsent
        for task_id in sorted(unsent, key=unsent.__getitem__, reverse=True)[UNSENT_LOGS_MAX:]:
            await self._runtime.remove_logs(task_id)
