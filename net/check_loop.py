"""Compares the kernel with the desired network periodically, and whenever another program changes it."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from contextlib import closing

import trio

from net.errors import NetworkError
from net.model import Counters
from net.nftables.table import table_name
from net.outside_changes import OutsideChanges
from net.table_changes import TableChanges
from proto.process import ticker
from proto.process.backoff import Backoff

log = logging.getLogger(__name__)

CHECK_EVERY_SECONDS = 3.0  # longer if the last check found nothing and change notifications work
CHECK_CPU_SHARE_MAX = 0.02
CHECK_AFTER_CHANGE_CPU_SHARE_MAX = 0.05  # may be exceeded, since the pause between checks has an upper limit
CHECK_AFTER_CHANGE_REST_SECONDS = 0.2  # the shortest pause before a check that a change has triggered
CHECK_AFTER_CHANGE_REST_SECONDS_MAX = 1.0
CHECK_AGAIN_SECONDS_FIRST = 0.5  # first retry delay; a check usually fails because of a concurrent change
CHECK_SECONDS_MAX = 60.0  # the longest time between two checks, however slow they are or often they fail
HOSTS_PER_IDLE_INTERVAL = 100  # a check lists the routes to all hosts, so larger clusters check less often when idle


class CheckLoop:
    """Schedules the checks.

    `prefix` is the name prefix of our kernel objects. `check` returns what it repaired, and raises if it fails.
    `encrypted` returns whether WireGuard is in use; the kernel does not report changes to WireGuard.
    """

    def __init__(
        self,
        prefix: str,
        check: Callable[[], Awaitable[object]],
        counters: Counters,
        encrypted: Callable[[], bool],
        host_count: Callable[[], int] = lambda: 1,
    ) -> None:
        self._host_count = host_count
        self._encrypted = encrypted
        self._gets_notifications = True
        self._prefix = prefix
        self._check = check
        self._counters = counters
        self._changed_outside = trio.Event()

    async def run(self) -> None:
        """Runs until cancelled. Must be called in the network namespace to check."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._check_forever)
            # If these listeners fail, the periodic check still finds the changes.
            nursery.start_soon(self._listen_to, lambda: OutsideChanges(self._prefix))
            nursery.start_soon(self._listen_to, lambda: TableChanges(table_name(self._prefix)))

    async def wait_touched(self) -> None:
        """Waits until another program changes the network. Returns at once if a change has not been checked yet."""
        await self._changed_outside.wait()

    async def _check_forever(self) -> None:
        wait_seconds = CHECK_EVERY_SECONDS
        min_pause_seconds = CHECK_AFTER_CHANGE_REST_SECONDS
        backoff = Backoff(CHECK_AGAIN_SECONDS_FIRST, CHECK_SECONDS_MAX)
        idle = False
        while True:
            now = trio.current_time()
            idle_seconds = min(
                max(self._host_count() // HOSTS_PER_IDLE_INTERVAL, 1) * ticker.IDLE_INTERVAL_S, CHECK_SECONDS_MAX
            )
            with trio.move_on_at(max(now + wait_seconds, ticker.next_tick(idle_seconds) if idle else now)):
                await self._changed_outside.wait()
                await trio.sleep_until(now + min_pause_seconds)
            if self._changed_outside.is_set():  # an unset event may still have waiters
                self._changed_outside = trio.Event()
            started = trio.current_time()
            try:
                idle = not await self._check() and self._gets_notifications and not self._encrypted()
                # Slow checks run less often.
                elapsed_seconds = trio.current_time() - started
                wait_seconds = max(CHECK_EVERY_SECONDS, min(elapsed_seconds / CHECK_CPU_SHARE_MAX, CHECK_SECONDS_MAX))
                min_pause_seconds = max(
                    CHECK_AFTER_CHANGE_REST_SECONDS, elapsed_seconds / CHECK_AFTER_CHANGE_CPU_SHARE_MAX
                )
                min_pause_seconds = min(min_pause_seconds, CHECK_AFTER_CHANGE_REST_SECONDS_MAX)
                backoff.reset()
            except Exception as error:
                self._counters.check_failure_count += 1
                idle = False
                wait_seconds = backoff.next()
                min_pause_seconds = min(wait_seconds, CHECK_EVERY_SECONDS)
                expected = isinstance(error, (NetworkError, OSError))
                log.error(
                    "check the network against the kernel: %s; next in %.1f s",
                    error,
                    wait_seconds,
                    exc_info=not expected,
                )

    async def _listen_to(self, create_listener: Callable[[], OutsideChanges | TableChanges]) -> None:
        try:
            with closing(create_listener()) as changes:
                await changes.listen(lambda: self._changed_outside.set())
        except NetworkError as error:
            self._gets_notifications = False
            log.warning("%s; changes by others are found within %.0f s", error, CHECK_EVERY_SECONDS)
