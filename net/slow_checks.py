"""Runs the infrequent checks: that the name server answers, and that no conntrack entries are orphaned."""

from __future__ import annotations

import logging
from collections.abc import Callable

import trio

from net.conntrack.stale import SWEEP_EVERY_SECONDS, ConnectionsSweep
from net.errors import NetworkError
from net.model import DesiredNetwork
from net.probes.dns_self_check import CHECK_EVERY_SECONDS, DnsSelfCheck
from net.probes.observer import connection_count
from proto.process import ticker

log = logging.getLogger(__name__)

CPU_SHARE_MAX = 0.005  # of a sweep
SWEEP_UNCHANGED_SECONDS = 300.0  # between sweeps while no task comes or goes


class SlowChecks:
    """Schedules the checks. `desired` returns the applied network, `note` records drift, `serve_anew` restarts DNS."""

    def __init__(
        self,
        desired: Callable[[], DesiredNetwork | None],
        note: Callable[[list[str]], None],
        serve_anew: Callable[[], None],
    ) -> None:
        self._dns = DnsSelfCheck()
        self._desired = desired
        self._note = note
        self._serve_anew = serve_anew
        self._sweep = ConnectionsSweep()

    async def run(self) -> None:
        """Checks until cancelled; a failure is logged and tried again."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._check_names)
            nursery.start_soon(self._sweep_connections)

    async def _check_names(self) -> None:
        while True:
            await ticker.sleep(CHECK_EVERY_SECONDS)
            desired = self._desired()
            if desired is not None:
                found, restart = await self._dns.check(desired.config.dns_domain)
                self._note(found)
                if restart:
                    self._serve_anew()

    async def _sweep_connections(self) -> None:
        """Sweeps rarely, since the kernel walks its whole hash table, which takes 10 ms even if it is empty."""
        wait_seconds = SWEEP_EVERY_SECONDS
        due = 0.0
        swept: DesiredNetwork | None = None
        while True:
            await ticker.sleep(wait_seconds)
            desired = self._desired()
            began = trio.current_time()
            if desired is None or (desired is swept and not self._sweep.has_suspects and began < due):
                continue
            swept = desired
            due = began + SWEEP_UNCHANGED_SECONDS
            try:
                self._note(await trio.to_thread.run_sync(self._sweep.sweep, desired, connection_count()[0]))
            except (NetworkError, OSError) as error:
                log.warning("look for connections to nobody: %s", error)
            wait_seconds = max(SWEEP_EVERY_SECONDS, (trio.current_time() - began) / CPU_SHARE_MAX)
