"""Restarts the components of a promoted worker as those of a voter. Containers keep running."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable

import trio

from daemon.operations.upgrade.daemon_lifecycle import DaemonLifecycle
from daemon.server.assembly.parts import Parts
from daemon.server.local.disaster import set_aside
from daemon.server.shutdown import announce_shutdown
from proto.process.backoff import Backoff

logger = logging.getLogger(__name__)

RETRY_S_MIN = 15.0  # each attempt interrupts the host's connection to the leader
RETRY_S_MAX = 600.0


class RoleChange:
    """Restarts a promoted worker as a voter. It outlives the components that it restarts.

    `parts` returns the running components. `reenter` stops them, runs a function and starts them again.
    `membership_lock` is held during any change of this host's membership.
    """

    def __init__(
        self,
        parts: Callable[[], Parts | None],
        reenter: Callable[[Callable[[], Awaitable[None]]], Awaitable[Parts]],
        membership_lock: trio.Lock,
        lifecycle: DaemonLifecycle,
    ) -> None:
        self._parts = parts
        self._reenter = reenter
        self._membership_lock = membership_lock
        self._lifecycle = lifecycle
        self._backoff = Backoff(RETRY_S_MIN, RETRY_S_MAX)
        self._failure = ""  # why the last attempt failed

    async def wait_due(self, parts: Parts) -> bytes:
        """Returns the cluster key when this worker is ready to restart as a voter."""
        if self._failure:
            parts.promotion.report(self._failure)
            await trio.sleep(self._backoff.next())
        return await parts.promotion.wait_prepared()

    async def become_voter(self, parts: Parts, cluster_key: bytes) -> None:
        """Restarts as a voter, or failing that as a worker. This stops `parts`, so it must not run in their nursery."""

        def as_voter() -> None:
            set_aside(parts.config.host.state_folder / "raft")  # an empty log is always safe: see lost_state.py
            parts.identity.change_role(cluster_key)

        async def change() -> None:
            self._lifecycle.cancel_stop()
            try:
                await trio.to_thread.run_sync(as_voter)
            except OSError as error:
                self._failure = f"its new role cannot be saved: {error.strerror}"

        async with self._membership_lock:
            if self._parts() is not parts:  # an operator's command has restarted the components meanwhile
                return
            logger.info("this host was promoted, and restarts its components as a voter")
            self._failure = ""
            self._lifecycle.begin_role_change()
            await announce_shutdown(parts, self._lifecycle)  # so that the leases of its volumes outlast the restart
            if parts.agent.removed_from_cluster.is_set():
                self._lifecycle.cancel_stop()
                return
            try:
                await self._reenter(change)
            except Exception as error:
                self._failure = f"it did not start as a voter: {_first_cause(error)}"
                await self._reenter(lambda: trio.to_thread.run_sync(parts.identity.change_role, None))


def _first_cause(error: BaseException) -> BaseException:
    return _first_cause(error.exceptions[0]) if isinstance(error, BaseExceptionGroup) else error
